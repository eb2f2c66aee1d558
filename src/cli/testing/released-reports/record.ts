/**
 * Records the responses of the last release's real mount in responses.txt, for ../../released-reports.test.ts. It needs root and FUSE.
 *
 *     node_modules/.bin/bun src/cli/testing/released-reports/record.ts
 *
 * Each line has a request, a tab and the response as the mount has sent it. A request is a route of the control socket, a file, or a
 * command through the mount.
 */
import { randomBytes } from "node:crypto";
import { mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import { dirname, join } from "node:path";
import { z } from "zod";
import { CommandChannel } from "#cli/shared/mounts/command-channel.ts";
import { mountedPath } from "#cli/shared/mounts/mounted-path.ts";
import { lockPath } from "#client/cache/pool/pool-record.ts";
import type { UserCommand } from "#client/control/user-commands.ts";
import { findRuntimeFile } from "#common/process/lifecycle/runtime-file.ts";
import { cleanUp, runOk, TestMount, TestNode } from "#test/support/harness.ts";
import { releaseBinary } from "#test/support/releases.ts";

const FILE_BYTES = 1 << 20;
/** A mount reports a call that has waited for a second. */
const BLOCKED_MS = 1_500;
const PROFILE_MS = 500;

const binary = await releaseBinary();
const node = await TestNode.start({ binary });
const mount = await TestMount.mount(node, { binary, args: ["-o", "trash_days=1"] });
const runtime = findRuntimeFile(mount.path);
const socket = runtime?.entry.control;
if (runtime === null || socket == null) throw new Error("the mount has no control socket");
const lines = [`runtime file\t${readFileSync(runtime.path, "utf8").trim()}`];

async function ask(route: string, query = "", body?: object): Promise<string> {
  const post = body === undefined ? {} : { method: "POST", body: JSON.stringify(body) };
  const text = await (await fetch(`http://kiseki${route}${query}`, { unix: socket, ...post })).text();
  for (const line of text.trim().split("\n")) lines.push(`${route}\t${line}`);
  return text;
}

function send(command: UserCommand): void {
  using channel = new CommandChannel(mountedPath(mount.path));
  lines.push(`${command.command}\t${JSON.stringify(channel.send(command, z.unknown()))}`);
}

const file = join(mount.path, "set/file");
mkdirSync(dirname(file));
writeFileSync(file, randomBytes(FILE_BYTES), { flush: true });
for (const name of ["restored", "deleted"]) {
  writeFileSync(join(mount.path, name), "12345", { flush: true });
  rmSync(join(mount.path, name));
}
const asOperator = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
await runOk(binary, ["tenant", "limit", "t", "--namespace", "default", "--bytes", "1G", ...asOperator]);
await runOk(binary, ["snapshot", "create", mount.path, "first"]);
await ask("/stage", "", { path: "/set" });

const profile = ask("/profile", `?ms=${PROFILE_MS}`);
await Bun.sleep(PROFILE_MS / 5);
await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M", "iflag=direct"]);
await profile;

const lockers = [1, 2].map(() => Bun.spawn(["flock", "--no-fork", file, "sleep", "infinity"]));
await Bun.sleep(BLOCKED_MS);
await ask("/report");
for (const locker of lockers) locker.kill();
await Promise.all(lockers.map(({ exited }) => exited));

const { pool } = JSON.parse(await ask("/stats"));
lines.push(`pool.lock\t${readFileSync(lockPath(pool.path), "utf8").trim()}`);
for (const route of ["/activity", "/status", "/quota", "/settings"]) await ask(route);
await ask("/file", `?ino=${statSync(file).ino}`);

send({ command: "quota" });
send({ command: "subdir" });
send({ command: "info", path: "/set/file", treePath: "/set/file" });
send({ command: "physical-sizes", paths: ["/set/file"] });
send({ command: "trash-list", path: "", sinceMs: 0, job: crypto.randomUUID() });
send({ command: "trash-restore", path: "/restored", to: "/restored", sinceMs: 0, job: crypto.randomUUID(), proves: true });
send({ command: "trash-empty", path: "", allUsers: false, job: crypto.randomUUID(), proves: true });

await ask("/yield", "", { bytes: 0 });
await ask("/release", "", { path: "/set" });
send({ command: "compact", path: "/set/file", job: crypto.randomUUID() });
await ask("/wipe", "", {});

const recording = `${lines.join("\n")}\n`
  .replaceAll(dirname(mount.path), "/job")
  .replaceAll(dirname(await node.credentials("t")), "/site")
  .replaceAll(`"${hostname()}"`, '"host"');
writeFileSync(join(import.meta.dir, "responses.txt"), recording);
await runOk(binary, ["umount", mount.path]);
await cleanUp();
