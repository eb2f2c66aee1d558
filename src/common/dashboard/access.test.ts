import { expect, test } from "bun:test";
import { mkdtempSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isLoopback } from "#common/config/loopback.ts";
import { readToken, refusalOf } from "./access.ts";

const TOKEN = "a-token-of-24-characters";
const OPEN = { token: null, isSecure: false };
const LOCKED = { token: TOKEN, isSecure: false };
const asked = (headers: Record<string, string>): Request => new Request("http://any/data", { headers });

test("loopback addresses are recognized", () => {
  expect(["127.0.0.1", "127.8.9.10", "::1", "localhost"].every(isLoopback)).toBe(true);
  expect(["0.0.0.0", "::", "10.0.0.1", "127.0.0.1.example.com", "localhost.example.com", ""].some(isLoopback)).toBe(false);
});

test("without a token, only a loopback Host header is accepted, which stops DNS rebinding", () => {
  for (const host of ["127.0.0.1:9401", "localhost:9401", "[::1]:9401"]) expect(refusalOf(asked({ host }), OPEN, false)).toBeNull();
  for (const host of ["rebound.example.com:9401", "10.0.0.1"]) expect(refusalOf(asked({ host }), OPEN, false)).toBe("site");
});

test("the token is accepted with any Host header", () => {
  const basic = (password: string): string => `Basic ${Buffer.from(`me:${password}`).toString("base64")}`;
  for (const authorization of [`Bearer ${TOKEN}`, basic(TOKEN)]) {
    expect(refusalOf(asked({ host: "node1:9401", authorization }), LOCKED, false)).toBeNull();
  }
  for (const authorization of ["", "Bearer", `Bearer ${TOKEN}x`, basic(""), basic("wrong")]) {
    expect(refusalOf(asked({ host: "localhost", authorization }), LOCKED, false)).toBe("token");
  }
});

test("cross-site requests are refused, with or without the token", () => {
  for (const site of ["cross-site", "same-site"]) {
    expect(refusalOf(asked({ host: "localhost", "sec-fetch-site": site }), OPEN, false)).toBe("site");
    expect(refusalOf(asked({ authorization: `Bearer ${TOKEN}`, "sec-fetch-site": site }), LOCKED, false)).toBe("site");
    // A browser presents its client certificate even for cross-site requests.
    expect(refusalOf(asked({ "sec-fetch-site": site }), { token: null, isSecure: true }, true)).toBe("site");
  }
  expect(refusalOf(asked({ host: "localhost", "sec-fetch-site": "same-origin" }), OPEN, false)).toBeNull();
});

test("over TLS, an operator certificate replaces the token, and is required if no token is set", () => {
  for (const token of [null, TOKEN]) expect(refusalOf(asked({ host: "node1" }), { token, isSecure: true }, true)).toBeNull();
  expect(refusalOf(asked({ host: "localhost" }), { token: null, isSecure: true }, false)).toBe("certificate");
  expect(refusalOf(asked({ host: "localhost" }), { token: TOKEN, isSecure: true }, false)).toBe("token");
});

test("a short token, or one that others can read, is refused with the remedy", () => {
  const file = join(mkdtempSync(join(tmpdir(), "token-")), "token");
  expect(() => readToken(file)).toThrow("can't be read (ENOENT)");
  writeFileSync(file, `${TOKEN}\n`, { mode: 0o644 });
  expect(() => readToken(file)).toThrow(`chmod 600 ${file}`);
  writeFileSync(`${file}-short`, "short\n", { mode: 0o600 });
  expect(() => readToken(`${file}-short`)).toThrow("head -c 18 /dev/urandom");
  writeFileSync(`${file}-good`, `${TOKEN}\nmore\n`, { mode: 0o600 });
  expect(readToken(`${file}-good`)).toBe(TOKEN);
});
