/** What a contributor types first, on machines that lack something. */
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { cleanUp, run, tempDirectory } from "../support/harness.ts";
import { needsOf } from "./needs.ts";
import { REPO } from "./repo.ts";

afterAll(cleanUp);

/** A PATH with only these programs. */
function pathWith(...programs: string[]): string {
  const directory = tempDirectory("path-");
  for (const name of programs) symlinkSync(Bun.which(name), join(directory, name));
  return directory;
}

/** `bun test` without FUSE, in a repository that has this runner and one test in each file. */
function bunTestIn(bodies: Record<string, string>): (...args: string[]) => ReturnType<typeof run> {
  const cwd = tempDirectory("clone-");
  const preloaded = [
    "test/random/settings.ts",
    "test/support/invariants.ts",
    "test/support/mount/expired-waits.ts",
    "test/support/warnings",
  ];
  for (const path of ["bunfig.toml", "package.json", "src/common", "test/runner", ...preloaded])
    cpSync(join(REPO, path), join(cwd, path), { recursive: true, filter: (source) => !source.endsWith(".test.ts") });
  symlinkSync(join(REPO, "node_modules"), join(cwd, "node_modules"));
  for (const [name, body] of Object.entries(bodies)) {
    mkdirSync(dirname(join(cwd, name)), { recursive: true });
    writeFileSync(join(cwd, `${name}.test.ts`), `test("${name}", async () => { ${body} });`);
  }
  const command = ["-i", `PATH=${pathWith()}`, `TMPDIR=${tempDirectory()}`, process.execPath, "test"];
  return (...args) => run("env", [...command, ...args], { cwd });
}

const FAILS = "expect(1).toBe(2);";
const bunTest = bunTestIn({
  "src/a": "await Bun.sleep(20);",
  "src/b": "await Bun.sleep(20);",
  "src/c.long": FAILS,
  "src/needy": "\n// @needs rsync\n",
  "test/suite": "",
  "test/smoke/mount": FAILS,
});

test("bun test runs the unit tests, and says in one line what it left out", async () => {
  const { status, stdout } = await bunTest();
  expect(stdout.split("\n").slice(-3)).toEqual([
    "left out: the smoke test (FUSE is not usable), 1 unit test files that need root or packages, 1 slow ones, and 1 suites in test/; see scripts/test --help",
    "2 passed, 0 failed",
    "",
  ]);
  expect(status).toBe(0);
  expect(await bunTestIn({ "src/a": FAILS })()).toMatchObject({ status: 1, stdout: expect.stringContaining("0 passed, 1 failed") });
});

test("with options it selects the same files, and each has the project's time limit", async () => {
  expect(await bunTest("-t", "src", "--timeout", "1")).toMatchObject({ status: 0, stderr: expect.stringContaining(" 2 pass\n") });
});

test("bun test PATH runs a suite, or names what it needs", async () => {
  for (const path of ["test/suite.test.ts", "./test/suite.test.ts", "suite"])
    expect(await bunTest(path)).toMatchObject({ status: 0, stderr: expect.stringContaining(" 1 pass\n") });
  const line = "src/needy.test.ts needs rsync; as root, run scripts/test src/needy.test.ts\n";
  expect(await bunTest("src/needy.test.ts")).toMatchObject({ status: 1, stderr: expect.stringContaining(line) });
  const { status, stderr } = await bunTest("needy", "suite", "src/a");
  expect([status, stderr.includes(line), stderr.includes(" 2 pass\n")]).toEqual([1, true, true]);
});

test("a file has the needs of its support files", () => {
  expect(needsOf("test/posix/names.test.ts")).toEqual(expect.arrayContaining(["build", "root", "FUSE", "python3"]));
  expect(needsOf("src/node/cluster/replication/tenant-log.test.ts")).toEqual(["etcd"]);
  expect(needsOf("src/node/maintenance/gc.test.ts")).toEqual([]);
});

test.each([
  ["build", ""],
  ["quickstart", ", findutils, util-linux"],
])("without apt, scripts/%s names the missing packages", async (script, more) => {
  const PATH = pathWith("bash", "dirname", "basename", "cmp");
  writeFileSync(join(PATH, "ldconfig"), "#!/bin/sh\n", { mode: 0o755 });
  expect(await run(join(REPO, "scripts", script), [], { env: { PATH } })).toMatchObject({
    status: 1,
    stderr: `${script}: missing packages: fuse3, libfuse3-3 (RHEL: fuse3-libs)${more}. This machine has no apt-get: install them with its package manager, then run this again\n`,
  });
});

test("without apt and dpkg, the build finds the programs and libraries that are there", async () => {
  const env = { PATH: pathWith("bash", "dirname", "cmp", "fusermount3") };
  const script = `. scripts/setup.sh; install_packages "\${BUILD_PACKAGES[@]}"`;
  expect(await run("bash", ["-c", script], { cwd: REPO, env })).toEqual({ status: 0, stdout: "", stderr: "" });
});

test.each([
  ["these tests need root", "unshare --user"],
  ["cannot open /dev/fuse", `unshare --mount sh -c 'mount --bind "$0" /dev/fuse && exec "$0"'`],
  ["root may not mount here", "setpriv --bounding-set=-sys_admin"],
])("scripts/test stops before it installs anything: %s", async (cause, via) => {
  const env = { PATH: pathWith("bash", "sh", "dirname", "basename", "id", "true", "unshare", "setpriv", "mount") };
  const { status, stderr } = await run("sh", ["-c", `${via} scripts/test`], { cwd: REPO, env });
  expect(stderr).toMatch(new RegExp(`^test: ${cause}.*\n$`));
  expect(status).toBe(1);
});
