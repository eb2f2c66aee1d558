import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { updatedb } from "./updatedb.ts";

const directory = mkdtempSync(join(tmpdir(), "updatedb-"));
afterAll(() => rmSync(directory, { recursive: true }));

test.each([
  ['PRUNEFS="NFS fuse.kiseki"\n', "well"],
  ['\ufeffPRUNEFS = "FUSE.Kiseki nfs" # as on RHEL\r\n', "well"],
  ['PRUNEFS="fuse kiseki fuse.kiseki2"\n', "could"],
  ['# PRUNEFS="fuse.kiseki"\nPRUNEFS="nfs" # fuse.kiseki\n', "could"],
  ['PRUNENAMES="fuse.kiseki"\n', "could"],
])("%j is diagnosed as %s", (text, state) => {
  const path = join(directory, "updatedb.conf");
  writeFileSync(path, text);
  expect(updatedb(path)).toMatchObject({ state, cure: state === "well" ? null : expect.stringContaining("add fuse.kiseki to PRUNEFS") });
});

test("a missing file needs no remedy, but an unreadable one does", () => {
  expect([updatedb(join(directory, "missing")).state, updatedb(directory).state]).toEqual(["well", "could"]);
});
