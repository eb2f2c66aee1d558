import { expect, test } from "bun:test";
import { type GrantScope, scopeOfUris, urisOfScope } from "./grant-scope.ts";

const SCOPE: GrantScope = {
  cluster: "c",
  tenant: "t",
  label: "alice@compute1:job-7",
  namespaces: [
    { ns: "a", id: "0a", isWritable: true, snapshot: null },
    { ns: "b", id: "0b", isWritable: false, snapshot: null },
    { ns: "c", id: "0c", isWritable: false, snapshot: 1_798_283_178_000 },
  ],
};

test("a scope survives its URIs; an unknown one, or none, makes the grant invalid", () => {
  const uris = urisOfScope(SCOPE);
  expect(scopeOfUris(uris)).toEqual(SCOPE);
  for (const invalid of [[...uris, "kiseki:subdir/a"], uris.slice(0, 1), uris.slice(1), ["spiffe://c/tenant/t"]])
    expect(scopeOfUris(invalid)).toBeNull();
});

test.each(["", "snapshots"])("the right to create snapshots is independent of the label %j", (label) => {
  for (const scope of [
    { ...SCOPE, label },
    { ...SCOPE, label, allowsSnapshots: true },
  ])
    expect(scopeOfUris(urisOfScope(scope))).toEqual(scope);
});
