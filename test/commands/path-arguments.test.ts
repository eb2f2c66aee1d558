/** Path arguments mean the same in every command, and are bytes from the command line to the output. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const top = tempDirectory("paths-");
let node: TestNode;
/** At top/m, of the namespace default; its cache_dir is the one in the environment. */
let m: TestMount;
/** At top/b, of the namespace other, with a cache_dir of its own. */
let b: TestMount;
let env: Record<string, string>;

/** Runs in `top`. Only a shell can pass arguments that are not UTF-8: $BAD is such a name. */
const shell = (script: string) => run("bash", ["-ec", `BAD=$'caf\\xe9'; kiseki() { "$0" "$@"; }; ${script}`, KISEKI], { cwd: top, env });

async function output(script: string): Promise<string> {
  const result = await shell(script);
  expect(result, result.stderr).toMatchObject({ status: 0 });
  return result.stdout;
}

const objects = async (script: string) =>
  (await output(script))
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));

async function staged(mount: TestMount): Promise<string[]> {
  const { datasets } = JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"]));
  return datasets.map(({ path, files }: { path: string; files: number }) => `${path} ${files}`).sort();
}

beforeAll(async () => {
  node = await TestNode.start();
  env = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t"), KISEKI_CACHE_DIR: join(top, "cache") };
  await output("kiseki namespace create other");
  m = await TestMount.mount(node, { path: join(top, "m"), cacheDir: join(top, "cache") });
  b = await TestMount.mount(node, { path: join(top, "b"), namespace: "other" });
  await output(`mkdir -p m/train m/test "m/names/$BAD/sub" m/names/caf$'\\xe8' b/train; ln -s m/train link
    echo 1 > m/train/a; echo 2 > m/test/a; echo 3 > b/train/a; echo 4 > b/train/b
    echo 12345 > "m/names/$BAD/sub/$BAD"; sync "m/names/$BAD/sub/$BAD" m/train/a m/test/a b/train/*`);
});

test("du counts names that are not UTF-8, and prints them escaped", async () => {
  expect(await output("kiseki du -d 1 m/names")).toMatch(/^ *6 +\d+ +1 +2 +\S+\/names\/caf\\xe9$/m);
  expect(await objects(`kiseki du --json m/names "m/names/$BAD"; cd "m/names/$BAD"; kiseki du --json sub`)).toMatchObject([
    { path: `${m.path}/names`, bytes: 6, files: 1, folders: 4 },
    { path: `${m.path}/names/caf\udce9`, files: 1 },
    { path: `${m.path}/names/caf\udce9/sub`, files: 1 },
  ]);
});

test("info, warmup, stage and profile take and print such names", async () => {
  const dataset = "/names/caf\udce9";
  expect(
    await objects(
      `kiseki warmup --json "m/names/$BAD"; kiseki stage "m/names/$BAD" > /dev/null; kiseki info --json "m/names/$BAD/sub/$BAD"`,
    ),
  ).toMatchObject([
    { path: dataset, files: 1 },
    { path: `${m.path}${dataset}/sub/caf\udce9`, size: "6", staged: dataset },
  ]);
  expect(await output(`kiseki stage --dataset /names/caf$'\\xe8'`)).toStartWith("kiseki: staged /names/caf\\xe8: 0 files");
  expect(await staged(m)).toEqual(["/names/caf\udce8 0", `${dataset} 1`]);
  await output(`kiseki stage --release "/names/$BAD" --release m/names/caf$'\\xe8'`);
  expect(await staged(m)).toEqual([]);
  const busy = `(while :; do touch "m/names/$BAD/sub/$BAD"; sleep 0.05; done) > /dev/null & trap "kill $!" EXIT`;
  await output(`${busy}; until kiseki profile "m/names/$BAD" --interval 0.5 | grep -F '/names/caf\\xe9/sub/caf\\xe9'; do :; done`);
  expect((await shell(`kiseki info "m/$BAD"`)).stderr).toBe(`kiseki: ${m.path}/caf\\xe9: no such file or directory\n`);
});

test("kiseki's own files must have UTF-8 names", async () => {
  for (const command of [`serve --data-dir "$BAD"`, `mount "m/names/$BAD"`])
    expect(await shell(`kiseki ${command}`)).toMatchObject({ status: 2, stderr: expect.stringContaining("caf\\xe9: not valid UTF-8") });
  expect(existsSync(join(top, "caf\ufffd"))).toBeFalse();
});

test("stage takes several datasets, from options and from lists", async () => {
  writeFileSync(join(top, "list"), Buffer.from("\xef\xbb\xbf/test\r\n\r\n# comment\r\nm/names/caf\xe9\r\n/train/", "latin1"));
  await output("kiseki stage --dataset /train --dataset /test");
  expect(await staged(m)).toEqual(["/test 1", "/train 1"]);
  await output("kiseki stage --release-all; kiseki stage --from-file list");
  expect(await staged(m)).toEqual(["/names/caf\udce9 1", "/test 1", "/train 1"]);
  await output("kiseki stage --release-all; find m/train m/test -type f -print0 | kiseki stage --from-file -");
  expect(await staged(m)).toEqual(["/test/a 1", "/train/a 1"]);
  await output("kiseki stage --release-all");
  const refused = await shell("printf '/train\\ntest\\n' > list; kiseki stage --from-file list");
  expect(refused).toMatchObject({ status: 2, stderr: expect.stringContaining("list: line 2: test: expected an absolute path") });
  expect(await staged(m)).toEqual([]);
});

test("a path inside a mount is staged in, and released from, that mount", async () => {
  await output(`kiseki stage --dataset ${b.path}/train --dataset link`);
  expect([await staged(b), await staged(m)]).toEqual([["/train 2"], ["/train 1"]]);
  await output("kiseki stage --release b/train");
  expect([await staged(b), await staged(m)]).toEqual([[], ["/train 1"]]);
  await output("kiseki stage --release-all");
  await output(`mkdir bound; unshare -m sh -ec 'mount --bind b/train bound; "$0" stage --dataset bound/a' "$0"`);
  expect(await staged(b)).toEqual(["/train/a 1"]);
});

test("a daemon stages a path inside a mount from that mount's namespace", async () => {
  const daemon = "export KISEKI_CACHE_DIR=$PWD/daemon; trap 'kiseki stage --release-all' EXIT; kiseki stage --daemon --log-file log";
  expect(await shell(`${daemon} --dataset b/train`)).toMatchObject({ status: 0, stderr: expect.stringContaining("/train: 2 files") });
  expect(await shell(`${daemon} --dataset b/train --namespace default`)).toMatchObject({ status: 2 });
});

test("commands about a whole mount accept any path in it, except that a wipe needs the mountpoint", async () => {
  const shown = await objects("kiseki cache stats --json m/train/a; kiseki status --json link");
  expect(shown).toMatchObject([{ mountpoint: m.path }, { mountpoint: m.path }]);
  expect(await shell("kiseki cache wipe m/train")).toMatchObject({ status: 1, stderr: expect.stringContaining(`give ${m.path}`) });
  expect(await shell("kiseki fsck m /none")).toMatchObject({ status: 1, stderr: `kiseki: ${m.path}/none: no such file or directory\n` });
});

test("an option that takes one value reports the one that it drops", async () => {
  expect(await shell("kiseki du -d 2 -d 0 m/train")).toMatchObject({
    status: 0,
    stderr: "kiseki: warning: --depth takes one value: using 0, not 2\n",
  });
});
