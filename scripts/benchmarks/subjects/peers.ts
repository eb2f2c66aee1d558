/** The filesystems that kiseki is compared with, each with its fastest settings that keep fsync durable and reads correct. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { isMounted, runOk, tempDirectory } from "#test/support/harness.ts";
import { TestCeph } from "#test/support/stores/ceph.ts";
import type { Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { STEP_TIMEOUT_MS } from "../harness/workload.ts";
import { type Daemon, detachAtEnd, startDaemon } from "./daemon.ts";
import { behindSlowLink } from "./slow-link.ts";

/** Where Debian's libfuse3-dev has libfuse's examples. */
const PASSTHROUGH_SOURCE = "/usr/share/doc/libfuse3-dev/examples/passthrough_ll.c";
/** Ceph logs into memory by default, which its tuning guides turn off. */
const CEPH_SUBSYSTEMS = ["ms", "osd", "bluestore", "bluefs", "bdev", "rocksdb", "mds", "auth", "client", "objecter", "objectcacher"];

/** `command` runs between two mounts. It returns the command that serves the next one in the foreground, without the mountpoint. */
export async function mountPeer(
  command: (options: MountOptions) => string[],
  env: Readonly<Record<string, string>> = {},
): Promise<Filesystem> {
  const path = join(tempDirectory("peer-"), "mnt");
  mkdirSync(path);
  let client: Daemon | null = null;
  const unmount = (): Promise<string> => runOk("umount", [path], { timeoutMs: STEP_TIMEOUT_MS });
  const remount = async (options: MountOptions = {}): Promise<void> => {
    if (isMounted(path)) await unmount();
    await client?.stop();
    const words = command(options);
    const started = startDaemon([...words, path], env);
    client = started;
    detachAtEnd(path, unmount);
    await until(() => started.isRunning() && isMounted(path), `${words[0]} to mount`);
    await runOk("stat", [path]);
  };
  await remount();
  return { path, remount, another: () => mountPeer(command, env) };
}

/** `prepare` returns the command of every mount. */
function fuseSubject(name: string, prepare: (backing: string) => Promise<string[]>): Subject {
  const start = async (): Promise<Filesystem> => {
    const command = await prepare(tempDirectory("backing-"));
    return await mountPeer(() => command);
  };
  return { name, isKiseki: false, start };
}

export const LOCAL_DISK: Subject = {
  name: "ext4",
  isKiseki: false,
  start: async () => {
    const path = tempDirectory("local-");
    const type = (await runOk("findmnt", ["--noheadings", "--first-only", "--output", "FSTYPE", "--target", path])).trim();
    if (type !== "ext4") throw new Error(`${path} is on ${type}: set TMPDIR to a directory on ext4`);
    return { path, remount: async () => {} };
  },
};

/** libfuse's C example, which shows the cost of FUSE itself. Nothing else changes its files, so the kernel may cache all and write back. */
export const PASSTHROUGH = fuseSubject("passthrough_ll", async (backing) => {
  const program = join(tempDirectory("passthrough-"), "passthrough_ll");
  await runOk("gcc", ["-O2", "-D_FILE_OFFSET_BITS=64", "-I/usr/include/fuse3", PASSTHROUGH_SOURCE, "-o", program, "-lfuse3"]);
  return [program, "-f", "-o", `source=${backing},cache=always,writeback`];
});

export const GOCRYPTFS = fuseSubject("gocryptfs", async (backing) => {
  const password = ["-q", "-extpass", "echo bench"];
  await runOk("gocryptfs", ["-init", "-scryptn", "10", ...password, backing]);
  return ["gocryptfs", "-fg", "-kernel_cache", ...password, backing];
});

/** One monitor, metadata server and OSD without replication, like kiseki's single node. Connections are encrypted, like kiseki's. Returns the path of ceph.conf. */
async function startCephFs(): Promise<string> {
  const { CEPH_CONF: conf } = (await TestCeph.start(["mon", "osd", "mds"])).settings;
  const quiet = `[global]\n${CEPH_SUBSYSTEMS.map((name) => `debug_${name} = 0/0\n`).join("")}`;
  await runOk("ceph", ["-c", conf, "config", "assimilate-conf", "-i", "-"], { stdin: quiet });
  return conf;
}

/** By default a directory's size is that of its tree. Ceph updates it late, and tar fails if it changes during a run. */
const cephFuse = (conf: string): string[] => ["ceph-fuse", "-f", "-c", conf, "--client_dirsize_rbytes=false"];

/** The ports in the maps from which a client learns its servers. */
async function cephPorts(conf: string): Promise<number[]> {
  const maps = await Promise.all(["mon", "osd", "fs"].map((map) => runOk("ceph", ["-c", conf, map, "dump"])));
  return [...new Set([...maps.join().matchAll(/v[12]:127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port)))];
}

export const CEPH_FUSE = fuseSubject("ceph-fuse", async () => cephFuse(await startCephFs()));

/** Only the clients are behind the link. The servers reach each other directly. */
export const DISTANT_CEPH_FUSE = fuseSubject("ceph-fuse", async () => {
  const conf = await startCephFs();
  return [...(await behindSlowLink(await cephPorts(conf))), ...cephFuse(conf)];
});
