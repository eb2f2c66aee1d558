import { expect, test } from "bun:test";
import { listNamespaces } from "./namespace-numbers.ts";

interface Stub {
  /** The namespace's size, or null if its shard was not opened yet. */
  readonly bytes: number | null;
  readonly inodes?: number;
  readonly limits?: { bytes?: number; inodes?: number };
  readonly isSized?: boolean;
}

/** The shards have only `totals`, so a call that would open one fails. */
function nodeOf(stubs: Record<string, Stub>, sessions: object[] = []): Parameters<typeof listNamespaces>[0] {
  const namespaces = Object.entries(stubs).map(([name, { bytes, inodes = 1, isSized = true }]) => ({
    name,
    shard: {
      totals: () => (bytes === null ? null : { usage: { inodes, bytes: 0 }, sums: { chargedBytes: bytes, isSized }, snapshots: 1 }),
    },
  }));
  const perNamespace = Object.fromEntries(Object.entries(stubs).map(([name, { limits = {} }]) => [name, limits]));
  const tenant = { name: "t", namespaces: () => namespaces, currentName: (ns: string) => ns };
  return {
    tenants: new Map([["t", tenant]]),
    limits: () => ({ perNamespace }),
    sessions: { all: sessions },
    grants: { of: () => 0 },
    loadOf: () => ({ requests: 2, receivedBytes: 3, sentBytes: 4, threadMs: 1_000 }),
  } as never;
}

test("[PROJECT-2] of 10,000 namespaces the fullest and the largest are listed, and the rest is summed", () => {
  const many = Array.from({ length: 10_000 }, (_, i) => [`n${i}`, { bytes: 1_000, limits: { bytes: 100_000 } }]);
  const { listed, omitted } = listNamespaces(
    nodeOf({
      ...Object.fromEntries(many),
      huge: { bytes: 1e12 },
      tiny: { bytes: 95, limits: { bytes: 100 } },
      crowded: { bytes: 1, inodes: 99, limits: { bytes: 100, inodes: 100 } },
      closed: { bytes: 0, limits: { bytes: 0 } },
    }),
    10,
  );
  expect(omitted).toBe(9_994);
  expect(listed.at(-1)).toMatchObject({
    requests: 2 * omitted,
    receivedBytes: 3 * omitted,
    sentBytes: 4 * omitted,
    threadSeconds: omitted,
  });
  expect(listed.slice(0, 3).map(({ namespace, fill }) => [namespace, fill])).toEqual([
    ["closed", 1],
    ["crowded", 0.99],
    ["tiny", 0.95],
  ]);
  expect(listed.slice(9)).toMatchObject([
    { namespace: "huge", fill: null },
    { tenant: "(others)", namespace: "(others)", bytes: 9_994_000, inodes: 9_994, snapshots: 9_994, limitBytes: null },
  ]);
});

test("[PROJECT-2] an unknown usage is not 0, nor part of a sum", () => {
  const node = nodeOf({ known: { bytes: 5 }, unopened: { bytes: null, limits: { bytes: 9 } }, unsized: { bytes: 1, isSized: false } });
  expect(listNamespaces(node, 3).listed).toMatchObject([
    { namespace: "known", bytes: 5 },
    { namespace: "unopened", bytes: null, inodes: null, snapshots: null, limitBytes: 9, fill: null },
    { namespace: "unsized", bytes: null, inodes: 1 },
  ]);
  expect(listNamespaces(node, 1).listed.at(-1)).toMatchObject({ namespace: "(others)", bytes: null });
});

test("a session counts for the namespaces that it names, or else for all that it may open", () => {
  const session = (namespaces: string[], more: object = {}) => ({ tenant: "t", about: { kind: "mount", namespaces }, ...more });
  const grant = { scope: { namespaces: [{ ns: "b" }, { ns: "b" }] } };
  const sessions = [
    session([]),
    session(["a"]),
    session([], { grant }),
    session(["b", "c"], { grant }),
    session([], { isDormant: true }),
    session([], { tenant: "other" }),
    session([], { about: { kind: "command", namespaces: [] } }),
  ];
  const { listed } = listNamespaces(nodeOf({ a: { bytes: 3 }, b: { bytes: 2 }, c: { bytes: 1 } }, sessions), 3);
  expect(listed.map((one) => one.sessions)).toEqual([2, 3, 1]);
});
