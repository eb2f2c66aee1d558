// @needs etcd, etcdctl, ip, unshare
/** Commands that have both a --ca within a data directory, and an address from the environment or config.toml. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Command } from "commander";
import { commandTable } from "#cli/commands.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG, longTest } from "../support/long.ts";
import { DelayRelay } from "../support/node/delay-relay.ts";
import { releaseBinary } from "../support/releases.ts";
import type { RunResult } from "../support/run.ts";
import { copyOf, LoneEtcd, newDirectory, Site } from "./site.ts";

afterAll(cleanUp);

const READS = ["clients", "tenant grants t", "tenant limit t"];
const CHANGES = [
  "namespace create new --bytes 1G",
  "tenant limit t --inodes 77",
  "tenant grant t --namespace default --expires 1h --out grant.json --json",
];
const IRREVERSIBLE = ["tenant replace-key t --out next.json", "tenant revoke t --all", "tenant shred t --yes"];
const BINARIES = IS_LONG ? [KISEKI, await releaseBinary()] : [KISEKI];
const QUIET_SUCCESS = { status: 0, stderr: "" };

const words = (text: string): string[] => text.split(" ");
const saying = (status: number, text: string) => ({ status, stderr: expect.stringContaining(text) });

/** Runs commands with the pki directory of `dataDir`, and with `address` in the environment. */
function operator(dataDir: string, address: string, credentials: string): (line: string) => Promise<RunResult> {
  const options = { cwd: tempDirectory("operator-"), env: { KISEKI_DATA_ADDR: address, KISEKI_CREDENTIALS: credentials } };
  return (line) => run(KISEKI, [...words(line), "--ca", join(dataDir, "pki")], options);
}

const at = (address: string, file: string, line: string) => run(KISEKI, [...words(line), "--data-addr", address, "--credentials", file]);

/** The node's settings and pki files, and the sessions in its audit log. */
function stateOf({ dataDir }: TestNode): Promise<string> {
  const script = `cat limits.json; grep -c '"session"' audit.log; find pki -type f | sort | xargs cksum`;
  return runOk("sh", ["-c", script], { cwd: dataDir });
}

async function startWithTenant(options: Parameters<typeof TestNode.start>[0] = {}): Promise<[node: TestNode, credentials: string]> {
  const node = await TestNode.start(options);
  const credentials = await node.credentials("t");
  expect(await at(node.addr, credentials, "ls kiseki://default/")).toMatchObject({ status: 0 });
  return [node, credentials];
}

async function stoppedCopyOf(node: TestNode): Promise<string> {
  await node.stop();
  const copy = copyOf(node.dataDir);
  await node.restart();
  return copy;
}

function* commandsWithCaAndAddress(parent: Command = commandTable(), path = ""): Generator<string> {
  for (const command of parent.commands) {
    const has = (flag: string): boolean => command.options.some(({ long }) => long === flag);
    if (has("--ca") && has("--data-addr")) yield path + command.name();
    yield* commandsWithCaAndAddress(command, `${path}${command.name()} `);
  }
}

test("every command with --ca and a configured address is covered", () => {
  const isCovered = (name: string): boolean => [...READS, ...CHANGES, ...IRREVERSIBLE].some((line) => `${line} `.startsWith(`${name} `));
  // kiseki status takes an address only from its command line.
  expect([...commandsWithCaAndAddress()].filter((name) => !isCovered(name))).toEqual(["status"]);
});

describe.each(BINARIES)("a single node and its running copy: %#", (binary) => {
  let live: TestNode;
  let drill: TestNode;
  let credentials: string;

  beforeAll(async () => {
    [live, credentials] = await startWithTenant({ binary });
    drill = await TestNode.start({ binary, dataDir: await stoppedCopyOf(live) });
  });

  test("[DRILL-3] a change is refused, and the message names both sites and both flags", async () => {
    const before = await Promise.all([live, drill].map(stateOf));
    const command = operator(live.dataDir, drill.addr, credentials);
    const conflict = `${live.dataDir}: ${drill.addr} (from KISEKI_DATA_ADDR) belongs to another site, such as a copy or its original`;
    const stderr = `kiseki: ${conflict}; give --data-dir ${live.dataDir} instead of --ca, or add --data-addr ${drill.addr}\n`;
    for (const line of [...CHANGES, ...IRREVERSIBLE]) expect(await command(line), line).toMatchObject({ status: 2, stdout: "", stderr });
    const both = operator(live.dataDir, `${live.addr},${drill.addr}`, credentials);
    expect(await both("tenant shred t --yes")).toMatchObject(saying(2, "another site"));
    expect(await Promise.all([live, drill].map(stateOf))).toEqual(before);
  });

  test("[DRILL-3] an address in config.toml counts as well, and --data-dir ignores it", async () => {
    const env = { XDG_CONFIG_HOME: tempDirectory("config-") };
    const file = join(env.XDG_CONFIG_HOME, "kiseki/config.toml");
    mkdirSync(join(file, ".."));
    writeFileSync(file, `data_addr = "${drill.addr}"\n`);
    const kiseki = (line: string) => run(KISEKI, words(line), { env });
    expect(await kiseki(`tenant limit t --inodes 88 --ca ${live.dataDir}/pki`)).toMatchObject(saying(2, `(from ${file}: data_addr)`));
    expect(await kiseki(`tenant limit t --inodes 99 --data-dir ${live.dataDir}`)).toMatchObject(QUIET_SUCCESS);
    expect(await kiseki(`tenant grants t --data-dir ${live.dataDir}`)).toMatchObject(QUIET_SUCCESS);
  });

  test("[DRILL-3] a command that only reads shows the directory's site, and says so", async () => {
    const command = operator(live.dataDir, drill.addr, credentials);
    for (const line of READS) expect(await command(line), line).toMatchObject(saying(0, `using ${live.dataDir}.`));
    expect((await command("tenant limit t")).stdout).toContain("of 99");
  });

  test("[DRILL-3] an address that does not respond never leads to a change at the directory's node", async () => {
    const before = await stateOf(live);
    const command = operator(live.dataDir, `127.0.0.1:${await freePort()}`, credentials);
    for (const line of ["tenant limit t --inodes 77", "tenant revoke t --all"])
      expect(await command(line), line).toMatchObject(saying(3, "may belong to another site"));
    expect(await stateOf(live)).toBe(before);
  });

  test("[DRILL-4] --data-addr chooses the drill, and production's directory records nothing of it", async () => {
    const before = await stateOf(live);
    const command = (line: string) => operator(live.dataDir, live.addr, credentials)(`${line} --data-addr ${drill.addr}`);
    const next = join(tempDirectory(), "next.json");
    expect(await command(`tenant replace-key t --out ${next}`)).toMatchObject(QUIET_SUCCESS);
    expect(await at(drill.addr, next, "ls kiseki://default/")).toMatchObject({ status: 0 });
    expect(await command("tenant revoke t --all")).toMatchObject(saying(0, "belongs to another site"));
    expect(await at(drill.addr, next, "namespace list")).toMatchObject({ status: 4 });
    expect((await command("tenant shred t --yes")).stdout).toContain("is shredded");
    expect(await stateOf(live)).toBe(before);
    expect(await at(live.addr, credentials, "ls kiseki://default/")).toMatchObject({ status: 0 });
  });

  test("[DRILL-3] through a proxy, every command works", async () => {
    const command = operator(live.dataDir, (await DelayRelay.open(live.addr)).addr, credentials);
    for (const line of [...READS, ...CHANGES, ...IRREVERSIBLE]) expect(await command(line), line).toMatchObject(QUIET_SUCCESS);
    const byName = operator(live.dataDir, live.addr.replace("127.0.0.1", "localhost"), credentials);
    expect((await byName("tenant shred t --yes")).stdout).toContain("was shredded before");
  });
});

test("[DRILL-3] a node that cannot be identified is read at the address, but changed only with --data-addr", async () => {
  const [node, credentials] = await startWithTenant();
  // A node on another host, whose directory is shared over NFS, does not respond on the control socket either.
  const socket = join(node.dataDir, "control.sock");
  renameSync(socket, `${socket}.away`);
  const command = operator(node.dataDir, node.addr, credentials);
  for (const line of IRREVERSIBLE) expect(await command(line), line).toMatchObject(saying(2, "cannot tell"));
  expect(await command("tenant limit t --inodes 77")).toMatchObject(saying(2, "cannot tell"));
  expect(await command("tenant limit t")).toMatchObject(saying(0, `using ${node.addr}.`));
  expect(await command(`tenant limit t --inodes 77 --data-addr ${node.addr}`)).toMatchObject(QUIET_SUCCESS);
  expect((await at(node.addr, credentials, "tenant limit t")).stdout).toContain("of 77");

  await node.stop();
  const elsewhere = operator(node.dataDir, `127.0.0.1:${await freePort()}`, credentials);
  expect(await elsewhere("tenant revoke t --all")).toMatchObject(saying(3, "may belong to another site"));
  // The stopped node's own address is no other site.
  expect(await command("tenant revoke t --all")).toMatchObject(QUIET_SUCCESS);
  await node.restart();
  expect(await at(node.addr, credentials, "namespace list")).toMatchObject({ status: 4 });
});

longTest("[DRILL-3] a copy at the same address in a container is another site", async () => {
  const [node, credentials] = await startWithTenant();
  const host = { name: "container", ip: "127.0.0.1", via: ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"] };
  await using drill = await TestNode.start({ host, dataDir: await stoppedCopyOf(node), args: ["--listen", node.addr] });
  expect(await operator(drill.dataDir, node.addr, credentials)("tenant shred t --yes")).toMatchObject(saying(2, "another site"));
  await node.stop();
});

async function startCluster(binary = KISEKI): Promise<{ site: Site; a: TestNode; b: TestNode; credentials: string }> {
  const site = await Site.create();
  const [a, b] = [await site.start("a", newDirectory(), [], binary), await site.start("b", newDirectory(), [], binary)];
  await site.start("c", newDirectory(), [], binary);
  const credentials = await a.credentials("t");
  expect(await at(site.addr, credentials, "ls kiseki://default/")).toMatchObject({ status: 0 });
  return { site, a, b, credentials };
}

test.each(BINARIES)("[DRILL-1, DRILL-3] a stopped member names its cluster, and a restored copy does not: %#", async (binary) => {
  const { site, a, b, credentials } = await startCluster(binary);
  const [backup, restored] = [newDirectory(), newDirectory()];
  await runOk(binary, ["backup", "--cluster", site.file, "--data-dir", b.dataDir, "--to", backup]);
  await runOk(binary, ["restore", "--from", backup, "--data-dir", restored, "--revocations-from", b.dataDir]);
  await a.stop();
  const limit = (dataDir: string, address: string) => operator(dataDir, address, credentials)("tenant limit t --inodes 88");
  expect(await limit(restored, site.addr)).toMatchObject(saying(3, `${restored}: its storage node is not running`));
  await using drill = await TestNode.start({ binary, dataDir: restored });
  expect(await limit(restored, site.addr)).toMatchObject(saying(2, "another site"));
  expect(await limit(b.dataDir, drill.addr)).toMatchObject(saying(2, "another site"));
  expect(await limit(a.dataDir, drill.addr)).toMatchObject(saying(3, "another site"));
  expect(await limit(copyOf(a.dataDir), site.addr)).toMatchObject(saying(3, "another site"));
  expect(await limit(b.dataDir, a.addr)).toMatchObject(QUIET_SUCCESS);
  expect(await limit(b.dataDir, site.addr)).toMatchObject(QUIET_SUCCESS);
  const command = operator(a.dataDir, site.addr, credentials);
  for (const line of [...READS, ...CHANGES, "tenant revoke t --all", "tenant shred t --yes"])
    expect(await command(line), line).toMatchObject(QUIET_SUCCESS);
  expect(await at(drill.addr, credentials, "ls kiseki://default/")).toMatchObject({ status: 0 });
  await site.kill();
});

longTest("[DRILL-3] a member that hangs names its cluster, and a cluster that was recovered in a drill does not", async () => {
  const { site, a, b, credentials } = await startCluster();
  await site.untilSettled();
  const drill = site.on(await LoneEtcd.start());
  const recovery = await drill.recover("--from", await stoppedCopyOf(a), "--force");
  expect(recovery).toMatchObject({ status: 0 });
  const limit = (dataDir: string, address: string) => operator(dataDir, address, credentials)("tenant limit t --inodes 88");
  expect(await limit(recovery.dataDir, site.addr)).toMatchObject(saying(3, "another site"));
  await drill.start("a", recovery.dataDir);
  expect(await limit(recovery.dataDir, site.addr)).toMatchObject(saying(2, "another site"));
  expect(await limit(b.dataDir, drill.addr)).toMatchObject(saying(2, "another site"));
  b.freeze();
  expect(await limit(b.dataDir, site.addr)).toMatchObject(QUIET_SUCCESS);
  await Promise.all([site.kill(), drill.kill()]);
});
