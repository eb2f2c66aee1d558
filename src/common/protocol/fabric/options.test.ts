import { expect, test } from "bun:test";
import { FABRIC_VALUES } from "./options.ts";

test.each([
  ["fabric_pkey", "0x8001", 0x8001],
  ["fabric_pkey", "32769", 0x8001],
  ["fabric_pkey", "0x8000", null],
  ["fabric_pkey", "0x10000", null],
  ["fabric_sl", "15", 15],
  ["fabric_sl", "16", null],
  ["fabric_sl", "", null],
  ["fabric_tclass", "106", 106],
  ["fabric_tclass", "1e2", null],
  ["fabric_auth_key", "5:100", { services: [5], vni: 100 }],
  ["fabric_auth_key", "5/7:100", { services: [5, 7], vni: 100 }],
  ["fabric_auth_key", "100", null],
  ["fabric_auth_key", "5:0", null],
  ["fabric_auth_key", "5/:100", null],
  ["fabric_auth_key", "5:100:1", null],
] as const)("%s=%s is %p", (name, text, value) => {
  expect<unknown>(FABRIC_VALUES[name][1](text)).toEqual(value);
});
