/**
 * What a test file needs besides Bun and a base system. A file declares that in a line such as `// @needs root, strace`, and also has the
 * needs of the support files that it imports. So most tests declare nothing.
 */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { isFuseUsable } from "./fuse-probe.ts";
import { REPO } from "./repo.ts";

/** It runs the source, as any user. */
export const SMOKE_TEST = "test/smoke/mount.test.ts";

const hasHeader = (path: string): boolean => existsSync(join("/usr/include", path));
const hasProgram = (name: string): boolean => Bun.which(name, { PATH: `${process.env.PATH}:/usr/sbin` }) !== null;

/** Any other need is the name of a program. */
const PROBES: Readonly<Record<string, () => boolean | Promise<boolean>>> = {
  root: () => process.getuid?.() === 0,
  FUSE: isFuseUsable,
  build: () => existsSync(process.env.KISEKI_BIN ?? join(REPO, "dist/kiseki")),
  "libfuse3-dev": () => hasHeader("fuse3"),
  "libfabric-dev": () => hasHeader("rdma/fabric.h"),
  "libibverbs-dev": () => hasHeader("infiniband/verbs.h"),
  "librados-dev": () => hasHeader("rados/librados.h"),
  // The file probes the feature itself, and skips its tests without it. A plain `bun test` would count those as failed.
  "kernel feature": () => true,
};

const DECLARATION = /^\/\/ @needs (.+)$/m;
const IMPORTS = /^(?:import|export) (?!type )(?:[^;"]* from )?"((?:\.|#)[^"]+\.ts)";/gm;
const SUPPORT = /^test\/|\/testing\/|\/test-[^/]*$/;

export function needsOf(path: string): string[] {
  if (path === SMOKE_TEST) return ["FUSE"];
  const files = new Set([resolve(REPO, path)]);
  const needs = new Set<string>();
  for (const file of files) {
    const text = readFileSync(file, "utf8");
    for (const need of DECLARATION.exec(text)?.[1]?.split(",") ?? []) needs.add(need.trim());
    for (const [, specifier = ""] of text.matchAll(IMPORTS)) {
      const imported = Bun.resolveSync(specifier, dirname(file));
      if (SUPPORT.test(imported.slice(REPO.length + 1))) files.add(imported);
    }
  }
  return [...needs];
}

/** The needs that this machine and user do not meet. */
export async function missingFor(path: string): Promise<string[]> {
  const missing: string[] = [];
  for (const need of needsOf(path)) if (!(await (PROBES[need]?.() ?? hasProgram(need)))) missing.push(need);
  return missing;
}
