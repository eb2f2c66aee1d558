import { expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { changeLimits } from "./limits.ts";

test("the limits of deleted namespaces do not pile up, and those of existing ones and of other tenants stay", async () => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-limits-"));
  try {
    const path = join(directory, "limits.json");
    const entries = (count: number) => Object.fromEntries(Array.from({ length: count }, (_, i) => [`pvc-${i}`, { bytes: 1 }]));
    writeFileSync(path, JSON.stringify({ t: { bytes: 9, perNamespace: entries(101) }, other: { perNamespace: entries(200) } }));
    const limit = (...existing: string[]) => changeLimits(path, "t", { ns: "new", bytes: 2, existing: () => new Set(existing) });
    expect(await limit("new", "pvc-0")).toEqual({ bytes: 9, perNamespace: { ...entries(101), new: { bytes: 2 } } });
    expect(await limit("new")).toEqual({ bytes: 9, perNamespace: { new: { bytes: 2 } } });
    expect(await changeLimits(path, "other", {})).toEqual({ perNamespace: entries(200) });
  } finally {
    rmSync(directory, { recursive: true });
  }
});
