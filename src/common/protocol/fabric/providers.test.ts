import { describe, expect, test } from "bun:test";
import { FABRIC_PROVIDERS, parseTransports, providersOf, sourceOf } from "./providers.ts";

test.each([
  ["auto", "auto"],
  ["tcp", "tcp"],
  ["cxi", ["cxi"]],
  ["verbs", ["verbs"]],
  ["libfabric:verbs;ofi_rxm", ["verbs;ofi_rxm"]],
  ["libfabric:net", ["net"]],
  ["libfabric:tcp;ofi_rxm", ["tcp;ofi_rxm"]],
  ["libfabric:tcp", ["net"]],
  ["libfabric:net,libfabric:tcp", ["net"]],
  ["libfabric:cxi", ["cxi"]],
  ["verbs,tcp-direct", ["verbs", "tcp-direct"]],
  ["cxi,verbs,tcp", ["cxi", "verbs"]],
  ["verbs, libfabric:net", ["verbs", "net"]],
] as const)("%s", (text, choice) => {
  expect(parseTransports(text)).toEqual(choice as never);
});

test.each([
  "",
  ",",
  "net",
  "libfabric:",
  "libfabric:nothing",
  "cxi,cxi",
  "auto,cxi",
  "CXI",
  "libfabric:net,x",
  "libfabric:shm",
  "libfabric:verbs",
])("%p is refused", (text) => {
  expect(parseTransports(text)).toBeNull();
});

describe("provider selection", () => {
  const names = (...args: Parameters<typeof providersOf>) => providersOf(...args).map(({ name }) => name);

  test("auto tries providers with a device, Slingshot before InfiniBand; others must be named", () => {
    expect(names("auto", () => true)).toEqual(["cxi", "verbs", "verbs;ofi_rxm"]);
    expect(names("auto", (directory) => directory === "/sys/class/infiniband")).toEqual(["verbs", "verbs;ofi_rxm"]);
    expect(names("auto", () => false)).toEqual([]);
  });

  test("tcp selects none, and named providers are tried in the given order", () => {
    expect(names("tcp", () => true)).toEqual([]);
    expect(names(["net", "cxi"], () => false)).toEqual(["net", "cxi"]);
  });
});

test("each provider has its own settings", () => {
  expect(new Set(FABRIC_PROVIDERS.map(({ name }) => name)).size).toBe(FABRIC_PROVIDERS.length);
  for (const provider of FABRIC_PROVIDERS) expect(sourceOf(provider, "10.0.0.1", "192.0.2.1")).toBe("10.0.0.1");
  // An InfiniBand port need not have the address that TLS uses. The other providers use that address.
  expect(FABRIC_PROVIDERS.map((provider) => sourceOf(provider, null, "192.0.2.1"))).toEqual([
    null,
    null,
    "192.0.2.1",
    "192.0.2.1",
    "192.0.2.1",
    "192.0.2.1",
  ]);
});
