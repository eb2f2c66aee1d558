import { expect, test } from "bun:test";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import { newPoolId } from "./pool-id.ts";
import { newPoolKey } from "./pool-key.ts";
import { unwrapPoolKey, WHOLE_TENANT, wrapPoolKey } from "./stored-key.ts";

const EPOCHS = [1, FIRST_NAMESPACE_EPOCH];
const kek = new Uint8Array(32).fill(7);
const newDataKeys = () => EPOCHS.map((epoch) => KeyRing.newDataKey(kek, epoch));
const dataKeys = newDataKeys();
const master = KeyRing.open(kek, dataKeys);
const [id, key] = [newPoolId(true), newPoolKey()];

function grantOf(...names: string[]): KeyRing {
  const { grantKey, grant } = KeyRing.newGrant(
    kek,
    dataKeys,
    names.map((ns) => ({ ns, name: ns, isWritable: false, snapshot: null })),
  );
  return KeyRing.open(grantKey, dataKeys, grant);
}

test.each(EPOCHS)("[POOL-5] unwrapping needs the node's data keys, every namespace, and the pool's id (epoch %d)", (epoch) => {
  const stored = wrapPoolKey(master, id, { epoch, namespaces: ["a", "b"] }, key);
  expect(unwrapPoolKey(master, id, stored)).toEqual(key);
  expect(unwrapPoolKey(grantOf("c", "b", "a"), id, stored)).toEqual(key);
  expect(unwrapPoolKey(KeyRing.open(kek, newDataKeys()), id, stored)).toBeNull();
  expect(unwrapPoolKey(master, newPoolId(true), stored)).toBeNull();
  for (const ns of stored.namespaces) {
    expect(unwrapPoolKey(grantOf(ns), id, stored)).toBeNull();
    expect(unwrapPoolKey(grantOf(ns), id, { ...stored, namespaces: [ns] })).toBeNull();
  }
  expect(unwrapPoolKey(grantOf("a", "b"), id, wrapPoolKey(master, id, { epoch, namespaces: [WHOLE_TENANT] }, key))).toBeNull();
});
