// @needs git, node
/** Biome enforces the order of directories that layers.grit states. */
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";

const REPO = join(import.meta.dir, "..");
const directory = mkdtempSync(join(tmpdir(), "kiseki-layering-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));

/** Biome's diagnostics for these files, in a separate tree. */
function lint(files: Readonly<Record<string, string>>): { passes: boolean; output: string } {
  // As in /usr/src/kiseki.
  const tree = join(mkdtempSync(join(directory, "tree-")), "src/kiseki");
  for (const path of ["biome.jsonc", "package.json", "layers.grit", ...new Bun.Glob("test/runner/*.grit").scanSync(REPO)])
    cpSync(join(REPO, path), join(tree, path));
  mkdirSync(join(tree, "node_modules"));
  Bun.spawnSync(["git", "init", "-q"], { cwd: tree });
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(tree, path)), { recursive: true });
    writeFileSync(join(tree, path), text);
  }
  const result = Bun.spawnSync([join(REPO, "node_modules/.bin/biome"), "lint", "--colors=off", "--max-diagnostics=none", "."], {
    cwd: tree,
    stdout: "pipe",
    stderr: "pipe",
  });
  return { passes: result.success, output: result.stdout.toString() + result.stderr.toString() };
}

const TYPE = "export interface Thing {\n  readonly size: number;\n}\n";
const use = (path: string) => `import type { Thing } from "${path}";\n\nexport const size = (thing: Thing): number => thing.size;\n`;

/** Each file of a pair's first directory imports a type from the second. Both are below src/. */
function importing(pairs: readonly (readonly [from: string, to: string])[]): Record<string, string> {
  return Object.fromEntries(pairs.map(([from, to], index) => [`src/${from}/user-${index}.ts`, use(`#${to}/thing.ts`)]));
}

test("an import against the order is refused, between the parts and between their groups, types included", () => {
  const wrong = [
    ["client/daemon", "cli/shared", "client/daemon must not import cli/shared"],
    ["client/fs/read", "client/fuse", "client/fs must not import client/fuse"],
    ["client/cache/disk", "client/fs/posix", "client/cache must not import client/fs"],
    ["node/cluster/etcd/deeper", "client/crypto", "node/cluster must not import client/crypto"],
    ["node/chunks", "node/cluster", "node/chunks must not import node/cluster"],
    ["node/space", "node/tenant", "node/space must not import node/tenant"],
    ["node/tenant", "node/monitoring", "node/tenant must not import node/monitoring"],
    ["common/protocol", "common/transport", "common/protocol must not import common/transport"],
    ["common/pki", "client/crypto", "common/pki must not import client/crypto"],
    ["client/crypto", "common/transport", "client/crypto must not import common/transport"],
    ["client/assembly", "node/tenant", "client/assembly must not import node/tenant"],
    ["client/fuse/ops", "client/staging", "client/fuse must not import client/staging"],
    ["client/assembly", "client/daemon", "client/assembly must not import client/daemon"],
    ["client/unlisted", "client/fs", "client/unlisted must not import client/fs"],
    ["client/daemon", "client/unlisted", "client/daemon must not import client/unlisted"],
  ] as const;
  const { passes, output } = lint({
    ...importing(wrong.map(([from, to]) => [from, to])),
    "src/client/crypto/lazy.ts": 'export const lazy = await import("#client/fs/thing.ts");\n',
    "src/client/transfer/again.ts": 'export type { Thing } from "#client/fs/thing.ts";\n',
    "src/client/fs/read/climbs.ts": use("../../fuse/thing.ts"),
    "ffi/libc/leaf.ts": use("#common/protocol/thing.ts"),
  });
  const messages = [
    ...wrong.map(([, , message]) => message),
    "client/crypto must not import client/fs",
    "client/transfer must not import client/fs",
    "Import another group as #client/",
    "ffi is a leaf",
  ];
  expect(messages.filter((message) => !output.includes(message))).toEqual([]);
  expect(passes).toBe(false);
});

test("an import cycle is refused, even a type-only one", () => {
  const { passes, output } = lint({
    "src/node/tenant/a.ts": use("#node/space/b.ts") + TYPE,
    "src/node/space/b.ts": use("#node/tenant/a.ts") + TYPE,
  });
  expect(output).toContain("noImportCycles");
  expect(passes).toBe(false);
});

test("imports along the order pass, and so do those of tests", () => {
  const { passes, output } = lint(
    importing([
      ["client/fs/read", "client/cache/disk"],
      ["cli/serve", "node/serving"],
      ["client/daemon", "client/assembly"],
      ["node/tenant", "node/space"],
      ["node/chunks", "node/health"],
      ["client/cache", "ffi/libc"],
      ["client/fs/testing", "client/assembly"],
    ]),
  );
  expect({ passes, output: passes ? "" : output }).toEqual({ passes: true, output: "" });
});

test("every part and group has exactly one place in an order", () => {
  const orders = readFileSync(join(REPO, "layers.grit"), "utf8").matchAll(/\$parent <: "([^"]+)", \$order = "([^"]*)"/g);
  const stated = Object.fromEntries(Array.from(orders, ([, parent, names]) => [parent, names.split(" ").sort()]));
  const directoriesOf = (path) =>
    readdirSync(join(REPO, path), { withFileTypes: true }).flatMap((entry) =>
      entry.isDirectory() && entry.name !== "testing" ? [entry.name] : [],
    );
  expect(stated).toEqual(
    Object.fromEntries(["src", "src/common", "src/client", "src/node"].map((path) => [path, directoriesOf(path).sort()])),
  );
});

test("no file lies deeper than layers.grit looks", () => {
  expect([...new Bun.Glob("src/*/*/*/*/*/*/**/*.ts").scanSync(REPO)]).toEqual([]);
});

test("a handler of the node that does not look at its error is refused", () => {
  const { output } = lint({
    "src/node/tenant/handlers.ts": `export async function ignore(work: Promise<void>, discard: (error: unknown) => void): Promise<void> {
      await work.catch(discard);
      await work.catch(() => undefined);
      try { await work; } catch { return; }
    }`,
  });
  expect([...output.matchAll(/handlers\.ts:(\d+):\d+ plugin/g)].map(([, line]) => Number(line))).toEqual([3, 4]);
});

test("waiting by hand is refused where a helper exists", () => {
  const { output } = lint({
    "src/node/tenant/waits.ts": `export async function wait(work: () => Promise<void>, isDone: () => boolean): Promise<void> {
      await Promise.race([work(), Bun.sleep(1)]);
      while (!isDone()) await Bun.sleep(1);
      await Promise.all(Array.from({ length: 4 }, work));
    }`,
  });
  expect(["withTimeout", "pollUntil", "forEachConcurrently"].filter((name) => !output.includes(`Use ${name}`))).toEqual([]);
});
