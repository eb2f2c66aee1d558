// @needs setfacl
import { afterAll, expect, test } from "bun:test";
import { closeSync, mkdtempSync, openSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isPrivateFile } from "./private-file.ts";

const directory = mkdtempSync(join(tmpdir(), "private-file-"));
afterAll(() => rmSync(directory, { recursive: true }));
const own = `u:${process.geteuid()}:r`;

test.each([
  ["u::r", true],
  [own, true],
  ["g::r", false],
  [`${own},g::r`, false],
  [`${own},o::r`, false],
  [`${own},u:54321:r`, false],
  [`${own},g:${process.geteuid()}:r`, false],
])("a file with the ACL %s is private: %p", (acl, expected) => {
  const path = join(directory, acl);
  const fd = openSync(path, "w", 0o400);
  expect(Bun.spawnSync(["setfacl", "-m", acl, path]).exitCode).toBe(0);
  const { mode } = statSync(path);
  expect([isPrivateFile(path, mode), isPrivateFile(fd, mode)]).toEqual([expected, expected]);
  closeSync(fd);
});
