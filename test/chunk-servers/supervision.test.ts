/** A single node with its own disk and two chunk servers: their work, their reports, and their lives. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, linkSync, readdirSync, readFileSync, readlinkSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { copyFile, readFile } from "node:fs/promises";
import { join } from "node:path";
import type { PageData } from "#common/dashboard/page-data.ts";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "../support/deadline.ts";
import { freePort, freePortRange } from "../support/free-port.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { isRunning } from "../support/is-running.ts";
import { connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";
import { metric, NO_DISK_CACHE, store, TWO_SERVERS, underLoad } from "./traffic.ts";

/** 24 chunks: each server gets some, except in one of 8 million runs. */
const content = randomBytes(96 * MIB);
const logFile = join(tempDirectory("log-"), "node.log");
let node: TestNode;
let http: number;

beforeAll(async () => {
  http = await freePort();
  node = await TestNode.start({ args: [...TWO_SERVERS, "--http", String(http), "--log-file", logFile, "--log-level", "debug"] });
  await store(node, "file", content);
});
afterAll(cleanUp);
// Most tests kill or stop a chunk server.
beforeEach(declareFault);

const untilUp = (index: number) => until(async () => (await metric(http, `chunk_server_up{server="${index}"}`)) === 1);
const ownCredentials = async () => ["--data-addr", node.addr, "--credentials", await node.credentials("t"), "--json"];

test("[SERVER-1] the servers carry all reads and writes, and status, clients, the metrics and the dashboard show that", async () => {
  await using mount = await TestMount.mount(node, NO_DISK_CACHE);
  expect((await readFile(`${mount.path}/file`)).equals(content)).toBe(true);
  // A scrape waits only a second for the servers' reports.
  await until(async () => (await metric(http, "carried_bytes_total")) >= 2 * content.length, "the servers to report all transfers");
  const each = await Promise.all([0, 1].map((index) => metric(http, `chunk_server_carried_bytes_total{server="${index}"}`)));
  const total = (each[0] ?? 0) + (each[1] ?? 0);
  expect(each.map((bytes) => bytes > 0)).toEqual([true, true]);
  expect(total).toBeGreaterThanOrEqual(2 * content.length);
  expect(await metric(http, "carried_bytes_total")).toBe(total);
  expect(await metric(http, 'chunk_server_tenant_bytes_total{tenant="t"}')).toBe(total);

  const page = (await (await fetch(`http://127.0.0.1:${http}/data`)).json()) as PageData;
  expect(page.readBytes).toBeGreaterThanOrEqual(content.length);
  expect(page.readBytes + page.writtenBytes).toBeGreaterThanOrEqual(total);
  const rows = page.tables.find(({ title }) => title === "Chunk servers")?.rows ?? [];
  expect(rows.map(([, port, state]) => `127.0.0.1:${port} ${state}`)).toEqual([0, 1].map((index) => `${node.serverAddr(index)} up`));

  const local = (await run(KISEKI, ["status", "--json"])).stdout.split("\n").find((line) => line.includes(node.dataDir));
  const listed = node.serverPids.map((pid, index) => ({ pid, state: "up", restarts: 0, carriedBytes: each[index] }));
  expect(JSON.parse(local ?? "")).toMatchObject({ chunkServers: listed, problems: [] });
  expect((await run(KISEKI, ["status"])).stdout).toMatch(
    new RegExp(`^ *1 +${node.serverAddr(1).split(":")[1]} +up +${listed[1]?.pid} `, "m"),
  );
  const remote = JSON.parse(await runOk(KISEKI, ["status", ...(await ownCredentials())]));
  expect(remote.chunkServers).toEqual([0, 1].map((index) => ({ address: node.serverAddr(index) })));
  const sent = (await runOk(KISEKI, ["clients", ...(await ownCredentials())])).matchAll(/"sentBytes": ?(\d+)/g);
  expect(sent.some(([, bytes]) => Number(bytes) >= content.length)).toBe(true);
});

test("[SERVER-1] a server stores a chunk, serves a replaced chunk's new file, and closes a deleted one", async () => {
  const tls = identityIn(await node.credentials("t"));
  const [owner, server] = [await connect(node.addr, tls), await connect(node.serverAddr(0), tls, { role: "chunks" })];
  const [id, other] = [randomBytes(32), randomBytes(32)];
  const pathOf = (chunk: Buffer) => join(node.dataDir, "tenants/t/chunks", chunk.toHex().slice(0, 2), chunk.toHex());
  const read = async () => {
    const into = Buffer.alloc(50);
    await server.call("chunkGet", { id, offset: 10, length: into.length }, { bodyInto: into });
    return into[0];
  };
  expect(await outcomeOf(server.call("chunkPut", { id }, { body: [Buffer.alloc(100, 1)] }))).toBe("ok");
  await owner.call("chunkPut", { id: other }, { body: [Buffer.alloc(100, 2)] });
  expect(await read()).toBe(1);
  expect(readdirSync(join(node.dataDir, "tmp"))).toEqual(["t"]);
  // As a repair does.
  renameSync(pathOf(other), pathOf(id));
  expect(await read()).toBe(2);
  rmSync(pathOf(id));
  const fds = `/proc/${node.serverPids[0]}/fd`;
  const isOpen = (fd: string) => {
    try {
      return readlinkSync(join(fds, fd)).includes(id.toHex());
    } catch {
      return false;
    }
  };
  await until(() => !readdirSync(fds).some(isOpen));
  expect(await outcomeOf(read())).toBe("not_found");
});

test("[SERVER-2] a killed server is restarted on its port, and applications notice nothing", async () => {
  const [before = 0] = node.serverPids;
  const carried = await metric(http, "carried_bytes_total");
  await underLoad(node, "file", content, () => process.kill(before, "SIGKILL"));
  await untilUp(0);
  expect(node.serverPids[0]).not.toBe(before);
  expect(await metric(http, 'chunk_server_restarts_total{server="0"}')).toBe(1);
  expect(await metric(http, "carried_bytes_total")).toBeGreaterThan(carried);
  expect(readFileSync(logFile, "utf8")).toMatch(/"chunkServer":0,"reason":"was killed by SIGKILL"/);
  await connect(node.serverAddr(0), identityIn(await node.credentials("t")), { role: "chunks" });
});

test("[NODE-2] the signals that reopen the log may go to all processes, and the servers' lines follow", async () => {
  const servers = node.serverPids;
  renameSync(logFile, `${logFile}.1`);
  for (const signal of ["SIGHUP", "SIGUSR1"]) for (const pid of [...servers, node.pid]) process.kill(pid, signal);
  await until(() => existsSync(logFile));
  (await connect(node.serverAddr(1), identityIn(await node.credentials("t")), { role: "chunks" })).abandon();
  await until(() => /"chunkServer":1,.*"connection closed"/.test(readFileSync(logFile, "utf8")));
  expect(node.serverPids).toEqual(servers);
  expect(readFileSync(`/proc/${servers[1]}/cmdline`, "utf8").split("\0").slice(1)).toEqual(["chunk-server", "1", ""]);
});

test("[SERVER-2] SIGTERM to all processes stops the node cleanly, and SIGKILL to the node ends even a frozen server", async () => {
  const stopped = node.serverPids;
  rmSync(logFile);
  process.kill(node.pid, "SIGUSR1");
  await until(() => existsSync(logFile));
  const exited = node.stop();
  for (const pid of stopped.filter(isRunning)) await run("kill", ["-TERM", String(pid)]);
  await exited;
  expect(readFileSync(logFile, "utf8")).not.toMatch(/"level":[456]0/);
  await node.restart();
  const killed = node.serverPids;
  process.kill(killed[0] ?? 0, "SIGSTOP");
  await node.kill();
  expect([...stopped, ...killed].map(isRunning)).toEqual([false, false, false, false]);
});

test("[SERVER-2] after an upgrade has replaced the binary's file, a server restarts as the node's own release", async () => {
  const binary = join(tempDirectory("binary-"), "kiseki");
  try {
    linkSync(KISEKI, binary);
  } catch {
    await copyFile(KISEKI, binary);
  }
  node.binary = binary;
  await node.restart();
  rmSync(binary);
  writeFileSync(binary, "#!/bin/sh\nexit 1\n", { mode: 0o755 });
  process.kill(node.serverPids[1] ?? 0, "SIGTERM");
  await until(async () => (await metric(http, 'chunk_server_restarts_total{server="1"}').catch(() => 0)) === 1);
  await untilUp(1);
});

test("[SERVER-4] a taken port, and a bad value, get one line", async () => {
  const [port, directory] = [await freePortRange(2), tempDirectory()];
  const serve = (...args: string[]) =>
    run(KISEKI, ["serve", "--data-dir", join(directory, "data"), "--listen", "127.0.0.1:0", "--log-level", "error", ...args]);
  const refusals: [string[], string][] = [
    [["--chunk-servers", "many"], "--chunk-servers many: expected a number from 0 to 256"],
    [["--chunk-server-port", "0"], "--chunk-server-port 0: expected a port from 1 to 65535"],
    [["--chunk-cache-dir", KISEKI], `--chunk-cache-dir ${KISEKI}: expected a directory`],
    [
      ["--chunk-cache-dir", "c", "--chunk-cache-dir", "./c"],
      "--chunk-cache-dir ./c: this directory is given twice; give one for each disk",
    ],
  ];
  for (const [args, line] of refusals) expect(await serve(...args)).toMatchObject({ status: 2, stderr: `kiseki: ${line}\n` });
  expect(readdirSync(directory)).toEqual([]);
  using _taken = Bun.listen({ hostname: "127.0.0.1", port: port + 1, socket: { data() {} } });
  expect(await serve(...TWO_SERVERS, "--chunk-server-port", String(port))).toMatchObject({
    status: 1,
    stderr: `kiseki: chunk server 1 cannot listen: port ${port + 1} is in use; give another --chunk-server-port\n`,
  });
});
