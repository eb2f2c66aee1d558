import { describe, expect, test } from "bun:test";
import { KeyLabel } from "./epoch-keys.ts";
import { KeyRing, type WrappedKey } from "./key-ring.ts";

const KEKS = [1, 2, 3].map((byte) => new Uint8Array(32).fill(byte));
const recordKeys = (ring: KeyRing, keys: readonly WrappedKey[]): string[] =>
  keys.map(({ epoch }) => ring.derive(KeyLabel.record, "data", epoch).toHex());

function grantOf(kek: Uint8Array, keys: readonly WrappedKey[], isWritable: boolean) {
  return KeyRing.newGrant(kek, keys, [{ ns: "data", name: "data", isWritable, snapshot: null }]);
}

describe.each([
  ["without grants", [1, 2, 3, 4, 5, 6]],
  ["with grants", [1, 10_001, 10_002, 10_003, 10_004, 10_005]],
  ["whose first grant follows the first replacement", [1, 2, 3, 10_001, 10_002, 10_003]],
])("two replacements for a tenant %s", (_, epochs) => {
  // Each KEK has two epochs.
  const keys = epochs.map((epoch, i) => KeyRing.newDataKey(KEKS[i >> 1], epoch, i % 2 === 0 ? KEKS[(i >> 1) - 1] : undefined));
  const expected = KEKS.flatMap((kek, i) => recordKeys(KeyRing.open(kek, keys.slice(0, 2 * i + 2)), keys.slice(2 * i, 2 * i + 2)));

  test("the newest KEK has the keys that each epoch was written with, also in a worker and after a crash", () => {
    const ring = KeyRing.open(KEKS[2], keys);
    const material = ring.exportFull();
    const restored = KeyRing.restore({ ...material, laterEpochs: material.laterEpochs.slice() });
    for (const one of [ring, KeyRing.fromMaterial(ring.export()), restored])
      expect([one.replacedAt, recordKeys(one, keys)]).toEqual([epochs[4], expected]);
  });

  test("a former KEK opens nothing later, and cannot add an epoch", () => {
    for (const kek of KEKS.slice(0, 2)) {
      expect(() => KeyRing.open(kek, keys)).toThrow("the tenant's key was replaced");
      expect(() => KeyRing.open(KEKS[2], [...keys, KeyRing.newDataKey(kek, epochs[5] + 1)])).toThrow("cannot be decrypted");
    }
    expect(() => KeyRing.open(KEKS[2], keys.slice(0, 4))).toThrow("cannot be decrypted");
  });

  if (epochs[5] < 10_001) return;
  test.each([true, false])("a new grant (writable: %p) has all epochs, and refuses a node that hides the replacement", (isWritable) => {
    const { grantKey, grant } = grantOf(KEKS[2], keys, isWritable);
    expect(recordKeys(KeyRing.open(grantKey, keys, grant), keys)).toEqual(expected);
    expect(() => KeyRing.open(grantKey, keys.slice(0, 4), grant)).toThrow("lacks the tenant's new key");
    const former = grantOf(KEKS[1], keys.slice(0, 4), isWritable);
    expect(() => KeyRing.open(former.grantKey, keys, former.grant)).toThrow("is not authentic");
  });
});

test("[KEY-2] a second replacement repairs a first grant's epoch under the former KEK", () => {
  const [old, next, third] = KEKS;
  const [first, replacement, stray] = [KeyRing.newDataKey(old, 1), KeyRing.newDataKey(next, 2, old), KeyRing.newDataKey(old, 10_001)];
  const locked = [first, replacement, stray];
  for (const kek of [old, next]) expect(() => KeyRing.open(kek, locked)).toThrow("cannot be decrypted");
  const expected = [
    ...recordKeys(KeyRing.open(next, [first, replacement]), [first, replacement]),
    ...recordKeys(KeyRing.open(old, [first, stray]), [stray]),
  ];
  const repaired = [...locked, KeyRing.newDataKey(next, 10_002, old)];
  const { grantKey, grant } = grantOf(next, repaired, true);
  const replacedAgain = KeyRing.open(third, [...repaired, KeyRing.newDataKey(third, 10_003, next)]);
  for (const ring of [KeyRing.open(next, repaired), KeyRing.open(grantKey, repaired, grant), replacedAgain])
    expect(recordKeys(ring, locked)).toEqual(expected);
  expect(() => KeyRing.open(old, repaired)).toThrow("key was replaced");
});

test("the keys and the grant that 0.7.0 has stored for two replacements still open", async () => {
  const stored = await Bun.file(`${import.meta.dir}/testing/replaced-keys.json`).json();
  const keys = stored.keys.map(([epoch, wrapped]) => ({ epoch, wrapped: Uint8Array.fromBase64(wrapped) }));
  for (const ring of [KeyRing.open(KEKS[2], keys), KeyRing.open(Uint8Array.fromBase64(stored.grantKey), keys, stored.grant)])
    expect(recordKeys(ring, keys)).toEqual(stored.recordKeys);
});
