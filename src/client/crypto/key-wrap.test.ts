import { expect, test } from "bun:test";
import { aeskw } from "@noble/ciphers/aes.js";
import { wrapKey } from "./key-wrap.ts";

test("wraps as RFC 3394 says (4.6), and as the library that unwraps", () => {
  const wrapping = Uint8Array.fromHex("000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f");
  const key = Uint8Array.fromHex("00112233445566778899aabbccddeeff000102030405060708090a0b0c0d0e0f");
  expect(wrapKey(wrapping, key).toHex()).toBe("28c9f404c4b810f4cbccb35cfb87f8263f5786e2d80ed326cbc7f0e71a99f43bfb988b9b7a02dd21");
  for (const length of [16, 40, 336]) {
    const plain = crypto.getRandomValues(new Uint8Array(length));
    expect(aeskw(wrapping).decrypt(wrapKey(wrapping, plain))).toEqual(plain);
  }
});
