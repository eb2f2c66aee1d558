import { expect, test } from "bun:test";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { chunkRefOf } from "./chunk-seal.ts";
import { IntegrityError } from "./integrity-error.ts";
import { KeyRing } from "./key-ring.ts";
import { openRecord, sealRecord } from "./record-seal.ts";

const FILE_ID = "0123456789abcdef";
const kek = crypto.getRandomValues(new Uint8Array(32));
const plain = new TextEncoder().encode("content");
const wrapped = [1, 2, FIRST_NAMESPACE_EPOCH].map((epoch) => KeyRing.newDataKey(kek, epoch));
const { grantKey, grant } = KeyRing.newGrant(kek, wrapped, [{ ns: "own", name: "own", isWritable: true, snapshot: null }]);

const seal = (ring: KeyRing, ns: string) => sealRecord(ring.namespace(ns), inodeKey(3), 0, FILE_ID, plain);
const open = (ring: KeyRing, ns: string, sealed: Uint8Array) =>
  Uint8Array.from(openRecord(ring.namespace(ns), inodeKey(3), 0, FILE_ID, sealed));
const idOf = (ring: KeyRing, namespace: string) => chunkRefOf(ring.forChunk({ namespace }), [plain]).id;

test("a grant opens its namespace's records of every epoch, also one that starts later", () => {
  const ring = KeyRing.open(grantKey, wrapped, grant);
  const all = [...wrapped, KeyRing.newDataKey(kek, FIRST_NAMESPACE_EPOCH + 1)];
  for (const [i, key] of all.entries()) {
    const sealed = seal(KeyRing.open(kek, all.slice(0, i + 1)), "own");
    if (i === wrapped.length) expect(() => open(ring, "own", sealed)).toThrow(IntegrityError);
    ring.add(key);
    expect(open(ring, "own", sealed)).toEqual(plain);
  }
  expect(open(KeyRing.open(kek, all), "own", seal(ring, "own"))).toEqual(plain);
});

test("a grant has no key of the tenant or of another namespace, nor have its Workers", () => {
  const ring = KeyRing.open(grantKey, wrapped, grant);
  const master = KeyRing.open(kek, wrapped);
  for (const holder of [
    ring,
    KeyRing.fromMaterial(ring.export()),
    KeyRing.restore(KeyRing.open(grantKey, wrapped, grant).exportFull(), grant),
  ]) {
    expect(idOf(holder, "own")).toEqual(idOf(master, "own"));
    expect(() => idOf(holder, "other")).toThrow(IntegrityError);
    expect(() => holder.namespace("other")).toThrow(IntegrityError);
    expect(() => holder.epoch(1)).toThrow(IntegrityError);
  }
  expect(idOf(master, "own")).not.toEqual(idOf(master, "other"));
});

test("a read-only grant derives the keys of chunks, but not their ids", () => {
  const reader = KeyRing.newGrant(kek, wrapped, [{ ns: "own", name: "own", isWritable: false, snapshot: null }]);
  const rings = [KeyRing.open(reader.grantKey, wrapped, reader.grant), KeyRing.open(kek, wrapped)] as const;
  const [held, own] = rings.map((ring) => ring.forChunk({ namespace: "own" }).chunkKey(plain, plain).export());
  expect(held).toEqual(own);
  expect(() => idOf(rings[0], "own")).toThrow("read-only");
});

test("a grant refuses a wrapped key with any byte changed, or offered for another epoch", () => {
  const ring = KeyRing.open(grantKey, wrapped, grant);
  const next = KeyRing.newDataKey(kek, FIRST_NAMESPACE_EPOCH + 1);
  for (const i of next.wrapped.keys()) {
    const changed = next.wrapped.map((byte, at) => (at === i ? byte ^ 1 : byte));
    expect(() => ring.add({ ...next, wrapped: changed })).toThrow(IntegrityError);
  }
  expect(() => ring.add({ ...next, epoch: next.epoch + 1 })).toThrow(IntegrityError);
  expect(() => ring.add({ ...next, wrapped: new Uint8Array(1) })).toThrow(IntegrityError);
  expect(ring.newestEpoch).toBe(FIRST_NAMESPACE_EPOCH);
});

test("a grant's keys do not open without the node's wrapped key, or after an edit of its namespaces", () => {
  const lost = [...wrapped.slice(0, 2), KeyRing.newDataKey(kek, FIRST_NAMESPACE_EPOCH)];
  expect(() => KeyRing.open(grantKey, lost, grant)).toThrow(IntegrityError);
  expect(() =>
    KeyRing.open(grantKey, wrapped, { ...grant, namespaces: [{ ns: "other", name: "own", isWritable: true, snapshot: null }] }),
  ).toThrow(IntegrityError);
});
