import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { gcm } from "@noble/ciphers/aes.js";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { blockProtection, decodeSums, encodeSums } from "./block-protection.ts";

const KEY = randomBytes(32);
const ID = randomBytes(32);
const BLOCKS = [randomBytes(BLOCK_BYTES), randomBytes(100)];
const FIRST = 3;
const encrypted = blockProtection(KEY);

const copies = (blocks) => blocks.map((block) => Buffer.from(block));
const flipped = (bytes) => Buffer.from(bytes).fill(bytes.at(-1) ^ 1, bytes.length - 1);

test.each([
  ["checksummed", blockProtection(undefined)],
  ["encrypted", encrypted],
])("%s blocks verify alone and together, unless they or their sums have changed", (_, protection) => {
  const { stored, sums } = protection.protect(ID, FIRST, copies(BLOCKS));
  const read = copies(stored);
  expect([protection.verify(ID, FIRST, read, sums), read]).toEqual([true, BLOCKS]);
  expect(protection.verify(ID, FIRST + 1, copies([stored[1]]), decodeSums(protection, encodeSums(sums), 1, 1))).toBe(true);
  for (const last of [flipped(stored[1]), stored[1].subarray(0, 99)])
    expect(protection.verify(ID, FIRST, copies([stored[0], last]), sums)).toBe(false);
  for (const wrong of [[], sums.slice(0, -1), ...sums.map((word, i) => sums.with(i, (word ^ 1) >>> 0))])
    expect(protection.verify(ID, FIRST, copies(stored), wrong)).toBe(false);
});

test("an encrypted block with its own tag fails in another chunk, position or pool", () => {
  const { stored, sums } = encrypted.protect(ID, FIRST, copies(BLOCKS));
  expect(encrypted.verify(flipped(ID), FIRST, copies(stored), sums)).toBe(false);
  expect(encrypted.verify(ID.subarray(0, 31), FIRST, copies(stored), sums)).toBe(false);
  expect(encrypted.verify(ID, FIRST + 1, copies(stored), sums)).toBe(false);
  expect(blockProtection(flipped(KEY)).verify(ID, FIRST, copies(stored), sums)).toBe(false);
});

test("another implementation decrypts a block as documented", () => {
  const { stored, sums } = encrypted.protect(ID, FIRST, copies([BLOCKS[1]]));
  const nonce = Buffer.concat([ID, encodeSums([FIRST, sums[0]])]);
  expect(Buffer.from(gcm(KEY, nonce).decrypt(Buffer.concat([stored[0], encodeSums(sums.slice(1))])))).toEqual(BLOCKS[1]);
});
