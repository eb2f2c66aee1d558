import { expect, test } from "bun:test";
import { MOUNT_OPTIONS } from "#common/config/mount-options.ts";
import { allowedOptions, isSameEffect } from "./mount-options.ts";

test("lists are split at commas and line ends", () => {
  expect(allowedOptions(["acl, cache_l1_max=64M\r\nsoft", "", "timeo=1m,"])).toEqual(["acl", "cache_l1_max=64M", "soft", "timeo=1m"]);
});

test("allow_other and _netdev are allowed, and one mount serves lists that differ only in those or in ro", () => {
  expect(isSameEffect(allowedOptions(["allow_other,acl,_netdev,ro"]), ["acl"])).toBe(true);
  expect(isSameEffect(["acl", "noexec"], ["acl"])).toBe(false);
});

test("no option that takes a path, command, address or name is allowed", () => {
  const names = MOUNT_OPTIONS.filter(
    (option) => "value" in option && /FILE|DIR|PATH|COMMAND|PORT|ADDRESS|NAME|TEXT|^ID$/.test(option.value),
  );
  expect(names.length).toBeGreaterThan(15);
  for (const { name } of names) expect(() => allowedOptions([`${name}=a`])).toThrow("not allowed for a volume");
});

test.each([
  ["suid", "not allowed"],
  ["dev", "not allowed"],
  ["defaults", "not allowed"],
  ["remount", "not allowed"],
  ["pool_id=0", "not allowed"],
  ["cache_shared=a", "not allowed"],
  ["cache_shared_ttl=1s", "not allowed"],
  ["acl,log_file=a", "not allowed"],
  ["ro=false", "takes no value"],
  ["timeo", "expected timeo=VALUE"],
  ["timeo=1\\", "expected timeo=VALUE"],
  ["uid=root", "expected a number"],
  ["cache_mode=fast", "mount option cache_mode: expected"],
  ["cache_l1_max=1", "mount option cache_l1_max: expected a size"],
  ["ro,".repeat(65), "more than 64"],
])("%j is refused", (text, message) => {
  expect(() => allowedOptions([text])).toThrow(message);
});

test("the value of a refused option is not repeated", () => {
  expect(() => allowedOptions(["passphrase_command=echo hunter2"])).toThrow(/^(?!.*hunter2)/);
});
