import { expect, test } from "bun:test";
import type { NamespaceState, StoreState } from "#common/protocol/messages.ts";
import { id } from "../testing/scripted-node.ts";
import { StoreMemory } from "./rollback-detector.ts";

const at = (seq: number, more: Partial<NamespaceState> = {}): NamespaceState => ({
  name: "n",
  id: new Uint8Array(8).fill(1),
  seq,
  durableSeq: seq,
  recoveredSeq: seq,
  ...more,
});
const store = (more: Partial<StoreState> = {}): StoreState => ({
  instance: id(1),
  start: 5,
  startId: id(5),
  knowsLastStart: true,
  namespaces: [at(10)],
  ...more,
});
const commit = (memory: StoreMemory, seq: number, durable: boolean): void =>
  memory.recordResponse("commit", { ns: "n", delta: { durable } } as never, {
    ok: true,
    seq,
    counters: [],
    leased: [],
    exclusive: [],
    replayed: false,
  });

/** A client that has connected, and has responses up to delta 20. Deltas up to 15 are durable. */
function known(): StoreMemory {
  const memory = new StoreMemory(null);
  expect(memory.verify(store())).toEqual({ kind: "same", lost: [] });
  commit(memory, 15, true);
  commit(memory, 20, false);
  return memory;
}

test("a node that has advanced is accepted, with or without a lossless restart", () => {
  expect(known().verify(store({ namespaces: [at(20)] }))).toEqual({ kind: "same", lost: [] });
  expect(known().verify(store({ start: 6, startId: id(6), namespaces: [at(900, { recoveredSeq: 20 })] }))).toEqual({
    kind: "same",
    lost: [],
  });
});

test("[TRUST-5] a node that lost only non-durable deltas is accepted, and reports its position", () => {
  const memory = known();
  const verdict = memory.verify(store({ start: 6, startId: id(6), namespaces: [at(900, { recoveredSeq: 17 })] }));
  expect(verdict).toMatchObject({ kind: "same", lost: [{ name: "n", recoveredSeq: 17 }] });
  // The loss is reported once. Later hellos carry the new start id.
  expect(memory.startId).toEqual(id(6));
  expect(memory.verify(store({ start: 6, startId: id(6), namespaces: [at(901)] }))).toEqual({ kind: "same", lost: [] });
});

test("if the extent of a loss is unknown, everything not durable counts as lost", () => {
  const verdict = known().verify(store({ start: 99, startId: id(9), namespaces: [at(900, { recoveredSeq: 0 })] }));
  expect(verdict).toMatchObject({ kind: "same", lost: [{ recoveredSeq: 15 }] });
});

test("[TRUST-4] deltas reported durable must be present, also for a client that only reads", () => {
  const reader = new StoreMemory(null);
  expect(reader.verify(store({ namespaces: [] }))).toMatchObject({ kind: "same" });
  reader.recordResponse("namespaceState", { ns: "n" }, { state: at(30, { durableSeq: 25 }) });
  expect(reader.namespaces).toEqual(["n"]);
  expect(reader.verify(store({ namespaces: [at(24)] }))).toMatchObject({ kind: "went-back" });
  expect(reader.verify(store({ namespaces: [at(29)] }))).toMatchObject({ kind: "same", lost: [] });
});

test("deltas that were read and then lost count as lost", () => {
  const reader = new StoreMemory(null);
  reader.verify(store({ namespaces: [] }));
  const attr = { version: 40, link: 0, value: new Uint8Array(0) };
  reader.recordResponse(
    "inode",
    { ns: "n", ino: 5, want: { lease: false, region0MaxBytes: 0 } },
    {
      inode: { ino: 5, attr, counters: null, region0: null, leased: false },
    },
  );
  const verdict = reader.verify(store({ start: 6, startId: id(6), namespaces: [at(38)] }));
  expect(verdict).toMatchObject({ kind: "same", lost: [{ name: "n", recoveredSeq: 38 }] });
});

test("a deleted and recreated namespace counts as lost, not as rolled back", () => {
  const memory = known();
  memory.verify(store({ namespaces: [at(20)] }));
  const other = new Uint8Array(8).fill(2);
  memory.recordResponse("namespaceState", { ns: "n" }, { state: at(3, { id: other }) });
  expect(memory.verify(store({ namespaces: [at(3, { id: other })] }))).toMatchObject({
    kind: "same",
    lost: [{ name: "n", recoveredSeq: 0 }],
  });
  expect(memory.verify(store({ namespaces: [at(4, { id: other })] }))).toMatchObject({ kind: "same", lost: [] });
});

test("[TRUST-4] a node behind its durable position is a rollback", () => {
  expect(known().verify(store({ start: 6, startId: id(6), namespaces: [at(14)] }))).toMatchObject({
    kind: "went-back",
    why: expect.stringContaining("delta 15 was acknowledged as durable"),
  });
  expect(known().verify(store({ namespaces: [at(14)] }))).toMatchObject({ kind: "went-back" });
  const memory = new StoreMemory(null);
  memory.verify(store());
  memory.recordResponse("sync", { ns: "n" }, { seq: 30 });
  expect(memory.verify(store({ namespaces: [at(29)] }))).toMatchObject({ kind: "went-back" });
});

test("[TRUST-4] a node that does not know the last start is a rollback, whatever its sequence numbers", () => {
  expect(known().verify(store({ knowsLastStart: false, namespaces: [at(1_000)] }))).toMatchObject({ kind: "went-back" });
});

test("another instance is refused, and the right one is accepted afterwards", () => {
  const memory = known();
  expect(memory.verify(store({ instance: id(9) }))).toMatchObject({
    kind: "other",
    why: expect.stringContaining("unmount, and mount again"),
  });
  expect(memory.startId).toEqual(id(5));
  expect(memory.verify(store({ namespaces: [at(20)] }))).toEqual({ kind: "same", lost: [] });
});

test("a namespace that was deleted is no reason to refuse", () => {
  expect(known().verify(store({ namespaces: [] }))).toEqual({ kind: "same", lost: [] });
});

test("the state known to a previous process is restored", () => {
  const memory = new StoreMemory(structuredClone(known().toKnown()));
  expect(memory.startId).toEqual(id(5));
  expect(memory.verify(store({ namespaces: [at(14)] }))).toMatchObject({ kind: "went-back" });
  expect(new StoreMemory(null).toKnown()).toBeNull();
});
