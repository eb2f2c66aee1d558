import { expect, test } from "bun:test";
import { changedKey } from "./changed-keys.ts";

const key = (epoch: number, fill: number) => ({ epoch, wrapped: new Uint8Array(48).fill(fill) });
const flipped = ({ epoch, wrapped }) => ({ epoch, wrapped: wrapped.with(20, wrapped[20] ^ 4) });
const [one, two, three] = [key(1, 1), key(2, 2), key(3, 3)];
const [CHANGED, MISSING] = ["the key of epoch 2 has changed", "the key of epoch 2 is missing"];
const FIRST_CHANGED = "the key of epoch 1 has changed";

test.each([
  ["a rotation", [one, two, three, key(4, 4)], null, null],
  ["the loss of the newest keys", [one], MISSING, null],
  ["a rotation after that loss", [one, key(2, 9)], CHANGED, null],
  ["a flipped bit in a key", [one, flipped(two), three], CHANGED, CHANGED],
  ["a flipped bit in the newest key that is left", [one, flipped(two)], CHANGED, CHANGED],
  ["a flipped bit in an epoch", [one, three, key(66, 2)], MISSING, MISSING],
  ["the loss of a key before the newest", [one, three], MISSING, MISSING],
  ["the loss of all keys", [], "the key of epoch 1 is missing", "the key of epoch 1 is missing"],
  ["a new first key", [key(1, 9)], FIRST_CHANGED, null],
  ["a flipped bit in the first key", [flipped(one)], FIRST_CHANGED, FIRST_CHANGED],
  ["a zeroed first key", [key(1, 0)], FIRST_CHANGED, FIRST_CHANGED],
  ["an empty first key", [{ epoch: 1, wrapped: new Uint8Array() }], FIRST_CHANGED, FIRST_CHANGED],
  ["a zeroed newest key", [one, key(2, 0)], CHANGED, CHANGED],
])("[BACKUP-17] %s, without and with a restore since the backup", (_, now, ...expected) => {
  expect([false, true].map((isRestored) => changedKey([one, two, three], now, isRestored))).toEqual(expected);
});
