/**
 * kiseki scrub: the pools that it finds, wipes and skips, and its output. Each pool belongs to a separate process
 * (src/client/cache/pool/testing/pool-process.ts).
 */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { chmodSync, chownSync, existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { MARKER } from "#client/cache/pool/testing/pool-process.ts";
import { inspect, type Started, start } from "#client/cache/pool/testing/pool-processes.ts";
import { kiseki } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, onCleanUp, run, runOk, tempDirectory } from "../support/harness.ts";

/** A uid that exists on no machine. */
const OTHER_UID = 61_234;

let cacheDir = "";
beforeEach(() => {
  cacheDir = join(tempDirectory("scrub-"), "cache");
});
afterAll(cleanUp);

async function hold(prefix: string[] = []): Promise<{ process: Started; id: string }> {
  const process = start(["hold", cacheDir], prefix);
  const endNow = () => void process.kill();
  onCleanUp({ end: endNow, endNow });
  return { process, id: (await process.line()) ?? "" };
}

async function die(prefix: string[] = []): Promise<string> {
  const { process, id } = await hold(prefix);
  await process.kill();
  return id;
}

test("dead pools are wiped and live ones are kept", async () => {
  const living = await hold();
  const dead = await die();
  const dry = await kiseki(["scrub", "--cache-dir", cacheDir, "--dry-run"]);
  expect(dry).toEqual({
    status: 0,
    stdout: expect.stringMatching(new RegExp(`^${cacheDir}/acme/${dead}: at most .* of dead process \\d+\\n$`)),
    stderr: "",
  });
  expect(existsSync(join(cacheDir, "acme", dead))).toBe(true);

  const real = await kiseki(["scrub", "--cache-dir", cacheDir]);
  expect(real).toEqual({
    status: 0,
    stdout: expect.stringMatching(new RegExp(`^${cacheDir}/acme/${dead}: wiped 4 files .*\\n$`)),
    stderr: "",
  });
  expect(existsSync(join(cacheDir, "acme", dead))).toBe(false);
  expect(await kiseki(["scrub", "--cache-dir", cacheDir])).toEqual({
    status: 0,
    stdout: `${cacheDir}: nothing to scrub, 1 in use\n`,
    stderr: "",
  });
  living.process.resumeServing();
  await living.process.end();
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
});

test("--json reports each pool", async () => {
  const living = await hold();
  const dead = await die();
  const { status, stdout } = await kiseki(["scrub", "--cache-dir", cacheDir, "--json"]);
  expect(status).toBe(0);
  const { pools, ...rest } = JSON.parse(stdout);
  expect(rest).toEqual({ cacheDir, dryRun: false, wiped: 1, dead: 0, live: 1, failed: 0 });
  expect(pools).toContainEqual(expect.objectContaining({ tenant: "acme", id: dead, state: "wiped", files: 4, faults: [] }));
  expect(pools).toContainEqual(expect.objectContaining({ tenant: "acme", id: living.id, state: "live" }));
  await living.process.kill();
});

test("--watch wipes pools as their processes die, until it is stopped", async () => {
  mkdirSync(cacheDir, { mode: 0o700 });
  const watch = Bun.spawn([KISEKI, "scrub", "--cache-dir", cacheDir, "--watch", "0.2"], { stdout: "pipe", stderr: "pipe" });
  const endNow = () => watch.kill("SIGKILL");
  onCleanUp({ end: endNow, endNow });
  const id = await die();
  await until(() => !existsSync(join(cacheDir, "acme", id)), "the pool to be deleted");
  const descriptors = async () => (await run("find", [`/proc/${watch.pid}/fd`, "-lname", cacheDir])).stdout;
  await until(async () => (await descriptors()) === "", "the cache directory to be closed between passes");
  watch.kill("SIGTERM");
  expect(await watch.exited).toBe(0);
  expect(inspect(cacheDir).hasMarker).toBe(false);
  expect(await new Response(watch.stdout).text()).toContain(`${id}: wiped 4 files`);
});

test("a directory that others can write to is refused; a missing one has nothing to scrub", async () => {
  expect(await kiseki(["scrub", "--cache-dir", cacheDir])).toEqual({ status: 0, stdout: `${cacheDir}: nothing to scrub\n`, stderr: "" });
  expect(existsSync(cacheDir)).toBe(false);
  mkdirSync(cacheDir);
  chmodSync(cacheDir, 0o777);
  const { status, stderr } = await kiseki(["scrub", "--cache-dir", cacheDir]);
  expect(status).toBe(1);
  expect(stderr).toBe(
    `kiseki: cache_dir ${cacheDir}: others can write into it (mode 0777); use a directory of your own with mode 0700 (-o cache_dir=DIR)\n`,
  );
  expect((await kiseki(["scrub", "--watch", "often"])).status).toBe(2);
});

test("a file that can't be deleted is reported with status 1, and the next scrub retries it", async () => {
  const id = await die();
  const image = join(cacheDir, "acme", id, "files/7-1");
  await runOk("chattr", ["+i", image]);
  const refused = await kiseki(["scrub", "--cache-dir", cacheDir]);
  await runOk("chattr", ["-i", image]);
  expect(refused.status).toBe(1);
  expect(refused.stderr).toMatch(new RegExp(`^kiseki: 1 of 1 pools .* could not be wiped; the first: ${image}: .*\n$`));
  expect((await kiseki(["scrub", "--cache-dir", cacheDir])).status).toBe(0);
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
});

test("root scrubs another user's directory as that user, so the targets of its links are safe", async () => {
  const parent = tempDirectory("stranger-");
  chmodSync(parent, 0o755);
  cacheDir = join(parent, "cache");
  mkdirSync(cacheDir, { mode: 0o700 });
  chownSync(cacheDir, OTHER_UID, OTHER_UID);
  const id = await die(["setpriv", `--reuid=${OTHER_UID}`, `--regid=${OTHER_UID}`, "--clear-groups"]);
  const own = join(parent, "root-owned");
  writeFileSync(own, MARKER, { mode: 0o600 });
  symlinkSync(own, join(cacheDir, "acme", id, "files/link"));
  symlinkSync(parent, join(cacheDir, "acme", id, "chunks/folder-link"));
  const { status, stdout } = await kiseki(["scrub", "--cache-dir", cacheDir]);
  expect(stdout).toContain(`${id}: wiped`);
  expect(status).toBe(0);
  expect(inspect(cacheDir).paths).toEqual(["node.lock"]);
  expect(readFileSync(own, "utf8")).toBe(MARKER);
});

test.each([
  ["kiseki-$USER", "kiseki-nobody", "config.toml"],
  ["$UID/cache.$USER", "65534/cache.nobody", "config.toml"],
  ["kiseki-$UID", "kiseki-65534", "the environment"],
])("root scrubs each user's cache_dir %s (%s) from %s, and no directory that only has a similar name", async (template, own, source) => {
  const NOBODY = 65_534;
  const site = tempDirectory("site-");
  chmodSync(site, 0o755);
  const [used = "", similar = ""] = [own, own.replace(/nobody|65534/, "archive")].map((name) => join(site, name));
  for (cacheDir of [used, similar]) {
    mkdirSync(dirname(cacheDir), { recursive: true });
    mkdirSync(cacheDir, { mode: 0o700 });
    chownSync(cacheDir, NOBODY, NOBODY);
    await die(["setpriv", `--reuid=${NOBODY}`, `--regid=${NOBODY}`, "--clear-groups"]);
  }
  const before = inspect(similar).paths;
  mkdirSync(join(site, "kiseki"));
  writeFileSync(join(site, "kiseki/config.toml"), `cache_dir = "/tmp/${template}"\n`);
  const env = source === "config.toml" ? { XDG_CONFIG_HOME: "/tmp", KISEKI_CACHE_DIR: "" } : { KISEKI_CACHE_DIR: `/tmp/${template}` };
  // With its own /tmp, so that the default directories of other tests stay.
  writeFileSync(join(site, "binary"), "");
  const script = 'mount --bind "$1" "$0/binary"; mount --rbind "$0" /tmp; exec /tmp/binary scrub';
  expect(await runOk("unshare", ["--mount", "sh", "-ec", script, site, KISEKI], { env })).toContain(`/tmp/${own}/acme/`);
  expect([inspect(used).paths, inspect(similar).paths]).toEqual([["node.lock"], before]);
});
