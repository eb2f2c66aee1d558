// @needs python3
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readlinkSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DatabaseReader } from "./database-reader.ts";
import { Manifest } from "./manifest.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-reader-"));
afterAll(() => rmSync(directory, { recursive: true }));

function selectFromOutside(path: string): string {
  const program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM meta')";
  return Bun.spawnSync(["python3", "-c", program, path]).stderr.toString();
}

function descriptorsOf(path: string): number {
  const isOf = (fd: string): boolean => {
    try {
      return readlinkSync(`/proc/self/fd/${fd}`) === path;
    } catch {
      // The listing's own descriptor.
      return false;
    }
  };
  return readdirSync("/proc/self/fd").filter(isOf).length;
}

test("a read of a manifest's file leaves it locked, also if the manifest is reopened during the read", async () => {
  const [next, complete] = [join(directory, "a.next"), join(directory, "a.manifest")];
  const first = new Manifest(next, undefined, "next", { namespace: "default", path: "/", inNamespace: "/" });
  const reader = new DatabaseReader(next);
  const header = Buffer.alloc(15);
  const reading = reader.read([header], 0);
  reader.close();
  first.close();
  renameSync(next, complete);
  const second = new Manifest(complete, undefined, "own");
  expect([await reading, header.toString()]).toEqual([15, "SQLite format 3"]);
  expect(selectFromOutside(complete)).toContain("database is locked");
  second.close();
  expect([selectFromOutside(complete), descriptorsOf(complete)]).toEqual(["", 0]);
});
