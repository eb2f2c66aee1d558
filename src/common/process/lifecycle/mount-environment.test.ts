import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseMountinfo } from "../system/mountinfo.ts";
import { PathPlaces } from "../system/path-places.ts";
import { commandEnvironment, mountEnvironment } from "./mount-environment.ts";

const remote = realpathSync(mkdtempSync(join(tmpdir(), "remote-")));
afterAll(() => rmSync(remote, { recursive: true }));
writeFileSync(join(remote, "libfabric.so.1"), "");
const places = new PathPlaces("/own", parseMountinfo(`1 0 8:1 / / rw - ext4 a rw\n2 1 0:2 / ${remote} rw - lustre b rw\n`));

test("a mount keeps only local paths, and a user's command gets the remote ones back", () => {
  const given = { LD_LIBRARY_PATH: `/own/lib;/local:${remote}/lib`, LD_PRELOAD: "a.so /own/b.so", TZ: ":/own/zone", OTHER: "/own" };
  const environment = mountEnvironment(given, places, true);
  expect(environment.LD_LIBRARY_PATH).toBe("/local");
  expect(commandEnvironment(environment)).toEqual({ LD_LIBRARY_PATH: `/local:${remote}/lib`, LD_PRELOAD: "a.so", OTHER: "/own" });
});

test("a remote libfabric keeps the directories of its dependencies, unless the mount uses no fabric", () => {
  const given = { LD_LIBRARY_PATH: `/own/lib:${remote}:${remote}/numa` };
  expect(mountEnvironment(given, places, true)).toEqual({ LD_LIBRARY_PATH: `${remote}:${remote}/numa` });
  expect(mountEnvironment(given, places, false).LD_LIBRARY_PATH).toBeUndefined();
});
