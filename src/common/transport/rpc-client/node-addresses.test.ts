import { expect, test } from "bun:test";
import { NodeAddresses } from "./node-addresses.ts";

test("one address leads to the cluster's other nodes and to the owner", () => {
  const addresses = new NodeAddresses(["a:1"]);
  expect([addresses.next(), addresses.next()]).toEqual(["a:1", "a:1"]);
  addresses.follow("b:2");
  expect(addresses.next()).toBe("b:2");
  addresses.setMembers("b:2", ["b:2", "c:3", "nonsense"]);
  // The address that failed comes last.
  expect([addresses.next(), addresses.next(), addresses.next()]).toEqual(["c:3", "a:1", "b:2"]);
  addresses.follow("");
  expect([addresses.count, addresses.next()]).toEqual([3, "c:3"]);
});

test("an invalid address is rejected", () => {
  expect(() => new NodeAddresses([])).toThrow(RangeError);
  expect(() => new NodeAddresses(["a:b:c"])).toThrow(RangeError);
});

test("a redirect confirms an address only if it comes from a confirmed one", () => {
  const addresses = new NodeAddresses(["saved:1", "given:1"], ["saved:1"]);
  const confirmed = (): string[] => ["given:1", "saved:1", "owner:1"].filter((addr) => addresses.isConfirmed(addr));
  expect(addresses.next()).toBe("saved:1");
  addresses.follow("given:1");
  addresses.follow("owner:1");
  expect(confirmed()).toEqual(["given:1"]);
  expect([addresses.next(), addresses.next(), addresses.next()]).toEqual(["owner:1", "saved:1", "given:1"]);
  addresses.follow("owner:1");
  expect(confirmed()).toEqual(["given:1", "owner:1"]);
});
