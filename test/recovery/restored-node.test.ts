/**
 * A node whose data was rolled back, as by restoring a backup, and a node with different data. No mount mistakes either for the node that
 * it knew.
 */

import { afterEach, expect, test } from "bun:test";
import { cpSync, lstatSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import {
  allowWarnings,
  cleanUp,
  isMounted,
  KISEKI,
  onCleanUp,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { textOrEmpty } from "../support/live-files.ts";
import { mountImage } from "../support/node/disk.ts";

afterEach(cleanUp);

/** Mounts wait out an outage shorter than this. */
const REFUSED_TIMEOUT_MS = 15_000;

/**
 * Appends and fsyncs. Appends again, and sends that to the node without a sync by closing a second descriptor. After the failure, appends
 * and fsyncs once for each line of input.
 */
const WRITER = `
import errno, os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
os.write(fd, b"a" * 100); os.fsync(fd); print("synced", flush=True)
sys.stdin.readline()
os.write(fd, b"b" * 100); os.close(os.dup(fd)); print("written out", flush=True)
while sys.stdin.readline():
  said = []
  for name, call in (("write", lambda: os.write(fd, b"c" * 100)), ("fsync", lambda: os.fsync(fd))):
    try: call(); said.append(name + " ok")
    except OSError as error: said.append(name + " " + errno.errorcode[error.errno])
  print(", ".join(said), flush=True)
`;

const put = (mount: TestMount, name: string, text: string) =>
  runOk("bash", ["-c", `printf %s "$2" > "$1" && sync "$1"`, "bash", join(mount.path, name), text]);
const get = async (mount: TestMount, name: string) => (await run("cat", [join(mount.path, name)])).stdout;

/** Rolls the data directory back to `backup`. */
function restore(node: TestNode, backup: string): void {
  rmSync(node.dataDir, { recursive: true });
  cpSync(backup, node.dataDir, { recursive: true });
}

function backUp(node: TestNode): string {
  const backup = tempDirectory("backup-");
  // A running node's directory also has a socket, which cpSync cannot copy.
  cpSync(node.dataDir, backup, { recursive: true, filter: (path) => !lstatSync(path).isSocket() });
  return backup;
}

test("[TRUST-4, TRUST-7] after a restore, running mounts get EIO and can be unmounted, and new mounts see the backup", async () => {
  const node = await TestNode.start();
  // Names in it need the node. Those in the root may not: a refused mount serves the listings that it has cached (OUTAGE-1).
  const first = await TestMount.mount(node);
  await runOk("mkdir", [join(first.path, "unread")]);
  await first.unmount();
  const [one, other] = [await TestMount.mount(node), await TestMount.mount(node)];
  await put(one, "old", "before the backup");
  await put(one, "changed", "1");
  await node.stop();
  const backup = backUp(node);
  await node.restart();
  await put(one, "changed", "2");
  await put(one, "new", "after the backup");
  expect(await get(other, "new")).toBe("after the backup");
  await node.stop();
  restore(node, backup);
  await node.restart();

  for (const mount of [one, other]) {
    await until(() => mount.log().includes("its data has gone back"), "the mount to refuse the node", REFUSED_TIMEOUT_MS);
    const made = await run("bash", ["-c", `echo mine > ${join(mount.path, "made")}`]);
    expect(made.stderr).toContain("Input/output error");
    expect((await run("ls", [join(mount.path, "unread/name")])).stderr).toContain("Input/output error");
    expect(["2", ""]).toContain(await get(mount, "changed"));
    expect(mount.log()).toContain("start the node with --restored, and then unmount, and mount again");
  }
  const stats = JSON.parse((await runOk(KISEKI, ["cache", "stats", "--json", one.path])).trim());
  expect(stats.node).toMatchObject({
    connected: false,
    refusal: expect.stringContaining("gone back"),
    lostSince: expect.stringContaining("T"),
  });
  expect((await runOk(KISEKI, ["cache", "stats", one.path])).toString()).toContain("NO STORAGE NODE since");
  // New mounts use the older data. Their writes do not make it count as the newer data.
  const later = await TestMount.mount(node);
  expect(await get(later, "changed")).toBe("1");
  for (let i = 0; i < 20; i++) await put(later, `unread/later-${i}`, "x");
  expect((await run("ls", [join(one.path, "unread/later-3")])).stderr).toContain("Input/output error");
  for (const mount of [one, other, later]) expect((await run(KISEKI, ["umount", mount.path])).status).toBe(0);
});

test("[TRUST-4] restoring a copy of a running node is detected, even by a mount that has only read", async () => {
  const node = await TestNode.start();
  const writer = await TestMount.mount(node);
  await put(writer, "old", "in the copy");
  node.freeze();
  await until(() => node.isFrozen());
  const copy = backUp(node);
  node.resume();
  await put(writer, "new", "not in the copy");
  const reader = await TestMount.mount(node);
  expect(await get(reader, "new")).toBe("not in the copy");
  await writer.unmount();
  await node.kill();
  restore(node, copy);
  await node.restart();
  await until(() => reader.log().includes("was acknowledged as durable"));
  expect((await run("ls", [join(reader.path, "never-looked-at")])).stderr).toContain("Input/output error");
  expect((await run(KISEKI, ["umount", reader.path])).status).toBe(0);
});

test("[TRUST-4] serve --restored refuses earlier mounts, accepts remounts, and issues new numbers", async () => {
  const node = await TestNode.start();
  const before = await TestMount.mount(node);
  await put(before, "a", "a");
  const number = Number((await runOk("stat", ["-c", "%i", join(before.path, "a")])).trim());
  await node.restart("SIGTERM", ["--restored"]);
  await until(() => before.log().includes("--restored"));
  expect((await run("ls", [join(before.path, "b")])).stderr).toContain("Input/output error");
  const after = await TestMount.mount(node);
  expect(await get(after, "a")).toBe("a");
  await put(after, "c", "c");
  expect(Number((await runOk("stat", ["-c", "%i", join(after.path, "c")])).trim())).toBeGreaterThan(number + 2 ** 31);
  await after.unmount();
  expect((await run(KISEKI, ["umount", before.path])).status).toBe(0);
  // One start with --restored is enough. The next start continues with the same data.
  const living = await TestMount.mount(node);
  await node.restart();
  expect(await get(living, "c")).toBe("c");
  await living.unmount();
});

test("[TRUST-6] two storage nodes in --data-addr are refused, whichever comes first", async () => {
  const [one, other] = [await TestNode.start(), await TestNode.start()];
  // Both nodes share a CA. Otherwise the connection would fail before the data is compared.
  await other.stop();
  rmSync(join(other.dataDir, "pki"), { recursive: true });
  cpSync(join(one.dataDir, "pki"), join(other.dataDir, "pki"), { recursive: true });
  await other.restart();
  const credentials = await one.credentials("t");
  const mountpoint = tempDirectory("two-");
  for (const [first, second] of [
    [one, other],
    [other, one],
  ] as const) {
    const where = ["--data-addr", `${first.addr},${second.addr}`, "--tenant", "t", "--credentials", credentials];
    const result = await run(KISEKI, ["mount", mountpoint, ...where, "--cache-dir", tempDirectory("cache-")]);
    expect(result.status).toBe(1);
    expect(result.stderr).toMatch(/^kiseki: [^\n]*\n$/);
    expect(result.stderr).toContain(`${second.addr} has other data than ${first.addr}`);
    expect(isMounted(mountpoint)).toBe(false);
  }
});

test("[TRUST-4] an adopted pool remembers the durable state", async () => {
  const node = await TestNode.start();
  await node.credentials("t");
  const first = await TestMount.mount(node);
  await first.unmount();
  await node.stop();
  const backup = backUp(node);
  await node.restart();
  const mount = await TestMount.mount(node);
  await put(mount, "durable", "yes");
  const tenant = join(mount.cacheDir, "t");
  await until(() => readdirSync(tenant).some((pool) => /^[0-9a-f]{32}$/.test(pool)));
  const pool = readdirSync(tenant).find((name) => /^[0-9a-f]{32}$/.test(name)) as string;
  await until(() => textOrEmpty(join(tenant, pool, "store.json")).includes('"default"'));
  await mount.kill();
  await node.stop();
  restore(node, backup);
  await node.restart();
  const args = ["--data-addr", node.addr, "--tenant", "t", "--credentials", await node.credentials("t"), "--cache-dir", mount.cacheDir];
  const result = await run(KISEKI, ["mount", tempDirectory("adopts-"), ...args, "-o", `pool_id=${pool}`]);
  expect(result.stderr).toMatch(/^kiseki: [^\n]*gone back[^\n]*\n$/);
  expect(result.status).toBe(1);
});

test("[TRUST-5] a mount continues after a power failure that lost only non-durable changes", async () => {
  const directory = tempDirectory("tail-");
  const disk = join(directory, "disk");
  const image = (n: number) => join(directory, `image-${n}`);
  mkdirSync(disk);
  const unmount = () => void (isMounted(disk) && Bun.spawnSync(["umount", "-l", disk]));
  onCleanUp({ end: unmount, endNow: unmount });
  await runOk("truncate", ["-s", "256M", image(0)]);
  await runOk("mkfs.ext4", ["-q", image(0)]);
  await mountImage(image(0), disk, "commit=300");
  const node = await TestNode.start({ dataDir: join(disk, "data") });
  await node.credentials("t");
  await runOk("sync", ["-f", disk]);
  const mount = await TestMount.mount(node);
  await put(mount, "kept", "fsynced");
  // An application whose writes were acknowledged, and that continues after the failure.
  const writer = Bun.spawn(["python3", "-c", WRITER, join(mount.path, "log")], { stdin: "pipe", stdout: "pipe" });
  const said = writer.stdout.pipeThrough(new TextDecoderStream()).getReader();
  let heard = "";
  /** Reads the application's next line, which a pipe may deliver in parts. */
  const hear = async (): Promise<string> => {
    while (!heard.includes("\n")) {
      const { value, done } = await said.read();
      if (done) throw new Error(`the writer ended; it had said ${heard}`);
      heard += value;
    }
    const [line = "", ...rest] = heard.split("\n");
    heard = rest.join("\n");
    return line;
  };
  expect(await hear()).toBe("synced");
  // The disk after the failure is copied now, because any other process's sync(2) would make the next changes durable.
  node.freeze();
  await until(() => node.isFrozen());
  await runOk("cp", ["--sparse=always", image(0), image(1)]);
  node.resume();
  await runOk("bash", ["-c", `cd ${mount.path}; echo lost > lost; echo more > kept; cat lost kept`]);
  writer.stdin.write("1\n");
  writer.stdin.flush();
  expect(await hear()).toBe("written out");
  await node.kill();
  await runOk("umount", [disk]);
  await mountImage(image(1), disk, "commit=300");
  await node.restart();
  await until(() => mount.log().includes("has lost changes that were not yet durable"));
  writer.stdin.write("2\n");
  writer.stdin.flush();
  expect(await hear()).toBe("write EIO, fsync EIO");
  // The mount's next process still knows of the failure.
  process.kill(mount.pid, "SIGKILL");
  writer.stdin.write("3\n");
  writer.stdin.flush();
  expect(await hear()).toBe("write EIO, fsync EIO");
  writer.stdin.end();
  await writer.exited;
  expect(await get(mount, "log")).toBe("a".repeat(100));
  await runOk("bash", ["-c", `printf %s again >> ${join(mount.path, "log")}`]);
  expect(await get(mount, "log")).toBe(`${"a".repeat(100)}again`);
  expect(await get(mount, "kept")).toBe("fsynced");
  expect((await run("cat", [join(mount.path, "lost")])).stderr).toContain("No such file");
  await put(mount, "lost", "made again");
  expect(await get(mount, "lost")).toBe("made again");
  const fresh = await TestMount.mount(node);
  expect([await get(fresh, "kept"), await get(fresh, "lost")]).toEqual(["fsynced", "made again"]);
  await fresh.unmount();
  await mount.unmount();
  await node.stop();
  await runOk("umount", [disk]);
});

test("a mount of a namespace that was deleted can be unmounted", async () => {
  allowWarnings("gone from the storage node");
  const node = await TestNode.start();
  const args = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "gone", ...args]);
  const mount = await TestMount.mount(node, { namespace: "gone" });
  await put(mount, "a", "a");
  await runOk(KISEKI, ["namespace", "delete", "gone", "--force", ...args]);
  expect((await run("ls", [join(mount.path, "b")])).status).not.toBe(0);
  const { status, stderr } = await run(KISEKI, ["umount", mount.path]);
  expect({ status, stderr }).toEqual({
    status: 0,
    stderr: `kiseki: ${mount.path}: the namespace was deleted; unflushed data is lost\n`,
  });
  expect(isMounted(mount.path)).toBe(false);
});
