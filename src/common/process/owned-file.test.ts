// @needs root
import { expect, test } from "bun:test";
import { chownSync, closeSync, mkdtempSync, rmSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openOwned } from "./owned-file.ts";

const NOBODY = 65_534;

test("a file belongs to its directory's owner, who gets no other file by a link", () => {
  const directory = mkdtempSync(join(tmpdir(), "owned-"));
  try {
    const isRoot = process.geteuid?.() === 0;
    const secret = join(directory, "secret");
    writeFileSync(secret, "secret");
    const { uid } = statSync(secret);
    if (isRoot) chownSync(directory, NOBODY, NOBODY);
    const made = join(directory, "made");
    closeSync(openOwned(made, "a"));
    expect(statSync(made)).toMatchObject({ uid: isRoot ? NOBODY : uid, mode: 0o100600 });
    symlinkSync(secret, join(directory, "link"));
    for (const flags of ["a", "wx"] as const) expect(() => openOwned(join(directory, "link"), flags)).toThrow();
    expect(statSync(secret).uid).toBe(uid);
  } finally {
    rmSync(directory, { recursive: true });
  }
});
