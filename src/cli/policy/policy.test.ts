// @needs build
/** kiseki policy as an operator and a tenant run it: output, messages and exit statuses. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCredentials, writeCredentialsFile } from "#client/crypto/credentials.ts";
import { createTenant } from "#common/pki/cluster.ts";
import { POLICY_KEYS } from "#common/protocol/model/policy.ts";
import { TestNode } from "#node/testing/node.ts";
import { KISEKI } from "#test/support/resources.ts";

let node: TestNode;
let directory: string;
let file: string;

beforeAll(async () => {
  node = await TestNode.start();
  directory = node.dataDir;
  file = join(directory, "policy.json");
});
afterAll(() => node.stop());
beforeEach(() => rmSync(file, { force: true }));

async function policy(...args: string[]): Promise<[status: number, out: string, err: string]> {
  const child = Bun.spawn([KISEKI, "policy", ...args], {
    stdout: "pipe",
    stderr: "pipe",
    env: { PATH: process.env.PATH ?? "" },
  });
  const [out, err] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text()]);
  return [await child.exited, out, err];
}
const here = (...args: string[]) => policy(...args, "--data-dir", directory);
const ACME = ["--tenant", "acme"];
const DEFAULT = [...ACME, "--namespace", "default"];
const TRAIN = [...DEFAULT, "--workload", "Train"];

const saysThat = (verb: string) => expect.stringMatching(`^kiseki: ${verb} .+ at level [^,]+, for mounts that start from now on\n$`);

test("set, get, unset", async () => {
  await node.client("acme");
  expect(await here("set", "max_cache_bytes=100G", "metadata_ttl_ms=2s")).toEqual([0, saysThat("set"), ""]);
  expect(await here("set", "allowed_modes=organic,bypass", ...ACME)).toEqual([0, saysThat("set"), ""]);
  expect(await here("set", "max_cache_bytes=1G", ...TRAIN)).toEqual([0, saysThat("set"), ""]);
  const all =
    "cluster\tmax_cache_bytes=100G\ncluster\tmetadata_ttl_ms=2000\nacme\tallowed_modes=organic,bypass\nacme/default/Train\tmax_cache_bytes=1G\n";
  expect(await here("get")).toEqual([0, all, ""]);
  expect(await here("get", ...ACME)).toEqual([0, "acme\tallowed_modes=organic,bypass\n", ""]);
  expect(await here("get", ...DEFAULT)).toEqual([
    0,
    "",
    expect.stringMatching(/^kiseki: nothing is set at this level; .*show-effective\n$/),
  ]);
  expect(JSON.parse((await here("get", "--json"))[1])).toEqual({
    "/": { max_cache_bytes: 100 * 2 ** 30, metadata_ttl_ms: 2_000 },
    "/acme": { allowed_modes: ["organic", "bypass"] },
    "/acme/default/Train": { max_cache_bytes: 2 ** 30 },
  });
  expect(await here("unset", "max_cache_bytes", "mode", ...TRAIN)).toEqual([0, saysThat("unset"), ""]);
  expect((await here("get"))[1]).not.toContain("Train");
  expect(statSync(file).mode & 0o777).toBe(0o600);
});

test("a level wider than a level above it is refused, and the error names the limit and its level", async () => {
  await here("set", "max_cache_bytes=20G", "allowed_modes=organic,bypass");
  await here("set", "max_cache_bytes=10G", "staging_enabled=false", ...ACME);
  const before = readFileSync(file, "utf8");
  const cases: [string[], string][] = [
    [["max_cache_bytes=11G", ...DEFAULT], "max_cache_bytes=11G is wider than max_cache_bytes=10G (acme)"],
    [["max_cache_bytes=21G", "--tenant", "other"], "max_cache_bytes=21G is wider than max_cache_bytes=20G (cluster)"],
    [["metadata_ttl_ms=6s", ...TRAIN], "metadata_ttl_ms=6000 is wider than metadata_ttl_ms=5000 (default)"],
    [["staging_enabled=true", ...TRAIN], "staging_enabled=true is wider than staging_enabled=false (acme)"],
    [["allowed_modes=pinned,bypass", ...ACME], "allowed_modes=pinned,bypass is wider than allowed_modes=organic,bypass (cluster)"],
    [["mode=pinned", ...ACME], "mode=pinned is wider than allowed_modes=organic,bypass (cluster)"],
  ];
  for (const [args, message] of cases) {
    expect(await here("set", ...args)).toEqual([1, "", `kiseki: ${message}: a level may only narrow those above it\n`]);
  }
  const [status, , err] = await here("set", "max_cache_bytes=11G", "max_disconnect_seconds=1h", "mode=bypass", ...DEFAULT);
  expect([status, err]).toEqual([1, expect.stringMatching(/max_cache_bytes=11G is wider .*; max_disconnect_seconds=3600 is wider/)]);
  expect(readFileSync(file, "utf8")).toBe(before);
});

test("a mode that its own level does not allow is refused; both can be changed at once", async () => {
  expect(await here("set", "mode=pinned")).toEqual([0, saysThat("set"), ""]);
  const [status, , err] = await here("set", "allowed_modes=organic");
  expect([status, err]).toEqual([1, "kiseki: mode=pinned is not among allowed_modes=organic; set both, so that they agree\n"]);
  expect(await here("set", "allowed_modes=organic", "mode=organic")).toEqual([0, saysThat("set"), ""]);
});

test("narrowing an upper level narrows the effective policy of the levels below", async () => {
  await here("set", "max_cache_bytes=10G", "mode=pinned", ...ACME);
  expect(await here("set", "max_cache_bytes=1G", "allowed_modes=organic")).toEqual([0, saysThat("set"), ""]);
  const [, out] = await here("show-effective", ...TRAIN, "--json");
  expect(JSON.parse(out)).toMatchObject({
    policy: { max_cache_bytes: 2 ** 30, allowed_modes: ["organic"], mode: "organic" },
    origins: { max_cache_bytes: "cluster", allowed_modes: "cluster", metadata_ttl_ms: "default" },
  });
});

test("show-effective prints each value and the level that sets it", async () => {
  await here("set", "max_node_cache_bytes=1T", ...ACME);
  await here("set", "metadata_ttl_ms=1s", ...TRAIN);
  expect(await here("show-effective", ...TRAIN)).toEqual([
    0,
    [
      "cache_enabled           true                           from: default",
      "allowed_modes           pinned,organic,bypass          from: default",
      "max_cache_bytes         50G                            from: default",
      "max_node_cache_bytes    1T, at most 80% of the filesystem  from: acme",
      "metadata_ttl_ms         1000                           from: acme/default/Train",
      "max_disconnect_seconds  300                            from: default",
      "key_health_interval_ms  30000                          from: default",
      "staging_enabled         true                           from: default",
      "mode                    organic                        from: default",
      "trash_days              0                              from: default",
      "encryption_required     false                          from: default",
      "wipe_required           false                          from: default",
      "",
    ]
      .map((line) => line.replace(/^(\S+ +)(.*?) +from/, (_, key, value) => `${key}${value.padEnd(33)}  from`))
      .join("\n"),
    "",
  ]);
});

test("a tenant reads its effective policy from the node", async () => {
  const { ca, cert, key, cluster } = await createTenant(join(directory, "pki"), "asker", 10);
  const credentials = join(directory, "pki", "asker.json");
  await writeCredentialsFile(credentials, await makeCredentials({ cluster, tenant: "asker", ca, cert, key }));
  await here("set", "max_cache_bytes=3G", "--tenant", "asker", "--namespace", "default");
  const ask = (...args: string[]) => policy("show-effective", "--data-addr", node.address, "--credentials", credentials, ...args);
  const [status, out, err] = await ask();
  expect([status, err]).toEqual([0, ""]);
  expect(out).toMatch(/^max_cache_bytes +3G$/m);
  expect(JSON.parse((await ask("--namespace", "other", "--json"))[1])).toMatchObject({ policy: { max_cache_bytes: 50 * 2 ** 30 } });
  expect(await policy("show-effective", "--data-addr", "127.0.0.1:1", "--credentials", credentials)).toEqual([
    3,
    "",
    expect.stringMatching(/^kiseki: .*\n$/),
  ]);
});

test("the help of set names every key", async () => {
  const [status, out] = await policy("set", "--help");
  expect(status).toBe(0);
  for (const key of POLICY_KEYS) expect(out).toMatch(new RegExp(`^  ${key} +\\S`, "m"));
});

test.each<[string[], number, string | RegExp]>([
  [["set", "cache_size=1G"], 2, /^kiseki: cache_size: unknown policy key; the keys are cache_enabled, .*\n$/],
  [["unset", "cache_size"], 2, /^kiseki: cache_size: unknown policy key; the keys are cache_enabled, .*\n$/],
  [["set", "mode=fast"], 2, 'kiseki: mode: expected pinned, organic or bypass, got "fast"\n'],
  [["set"], 2, /^kiseki: missing required argument/m],
  [["set", "mode=pinned", "--namespace", "default"], 2, /^kiseki: --namespace needs --tenant/m],
  [["set", "mode=pinned", "--tenant", "acme", "--workload", "w"], 2, /^kiseki: --workload needs/m],
  [["get", "--tenant", "../acme"], 2, /^kiseki: --tenant \.\.\/acme: not a name/],
  [["set", "mode=pinned", "--tenant", "acme", "--namespace", "all"], 2, /^kiseki: --namespace all: not a name/],
])("%p: %p, with its cause", async (args, status, message) => {
  const [got, out, err] = await here(...args);
  expect([got, out]).toEqual([status, ""]);
  expect(err).toMatch(message);
});

test("a missing directory and one that is not a data directory are refused", async () => {
  const where = join(directory, "pki");
  expect(await policy("get", "--data-dir", where)).toEqual([1, "", `kiseki: ${where}: not a storage node's data directory\n`]);
  expect(await policy("set", "mode=pinned")).toEqual([2, "", expect.stringContaining("--data-dir")]);
  expect(await policy("show-effective")).toEqual([2, "", expect.stringMatching(/--data-dir DIR .* or --data-addr/)]);
});

test("a corrupt file is neither shown nor replaced", async () => {
  writeFileSync(file, '{"version":1,"levels":{"/":{"mode":7}}}');
  for (const args of [["get"], ["set", "mode=pinned"], ["unset", "mode"], ["show-effective"]]) {
    expect(await here(...args)).toEqual([1, "", expect.stringMatching(/policy\.json: levels\.\/\.mode: .*correct the file/)]);
  }
  expect(readFileSync(file, "utf8")).toContain("7");
});

test("a misspelled name prints a note", async () => {
  await node.client("acme");
  expect(await here("set", "mode=pinned", "--tenant", "acne")).toEqual([
    0,
    saysThat("set"),
    "kiseki: note: this node has no tenant acne yet\n",
  ]);
  expect((await here("set", "mode=pinned", "--tenant", "acme", "--namespace", "defualt"))[2]).toContain("no namespace defualt yet");
});

test("concurrent changes are all kept", async () => {
  const names = Array.from({ length: 8 }, (_, i) => `t${i}`);
  const results = await Promise.all(names.map((name) => here("set", "mode=pinned", "--tenant", name)));
  expect(results.map(([status]) => status)).toEqual(names.map(() => 0));
  expect(Object.keys(JSON.parse((await here("get", "--json"))[1]))).toEqual(names.map((name) => `/${name}`));
  expect(readdirSync(directory).filter((name) => name.endsWith(".new"))).toEqual([]);
});
