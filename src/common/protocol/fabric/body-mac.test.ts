import { expect, test } from "bun:test";
import { createCipheriv } from "node:crypto";
import { BodyMac } from "./body-mac.ts";

test("a MAC over parts of any length is the GMAC of the whole body", () => {
  const key = new Uint8Array(32).fill(7);
  const body = Uint8Array.from({ length: 70_001 }, (_, i) => i * 31);
  const whole = createCipheriv("aes-256-gcm", key, Buffer.from("000000000000000100000002", "hex")).setAAD(body);
  whole.final();
  for (const partBytes of [1, 15, 16, 33, 65_552, body.length]) {
    const mac = new BodyMac(key, 2 ** 32 + 2);
    for (let at = 0; at < body.length; at += partBytes) mac.add(body.subarray(at, at + partBytes));
    expect(mac.finish()).toEqual(whole.getAuthTag());
  }
});
