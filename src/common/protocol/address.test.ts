import { expect, test } from "bun:test";
import { requireAddress } from "./address.ts";

test("an address is split into host and port; IPv6 is in brackets", () => {
  expect(requireAddress("node-1.example:9100")).toEqual({ host: "node-1.example", port: 9100 });
  expect(requireAddress("127.0.0.1:1")).toEqual({ host: "127.0.0.1", port: 1 });
  expect(requireAddress("[fe80::1%eth0]:65535")).toEqual({ host: "fe80::1%eth0", port: 65_535 });
});

test("anything but HOST:PORT is refused", () => {
  for (const text of ["", "host", "host:", ":9100", "host:0", "host:65536", "::1:9100", "a b:1", "host:9100/path", "[::1]"]) {
    expect(() => requireAddress(text), text).toThrow(RangeError);
  }
});
