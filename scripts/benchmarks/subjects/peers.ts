/** The filesystems that kiseki is compared with, each with its fastest settings that keep fsync durable and reads correct. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { isMounted, runOk, tempDirectory } from "#test/support/harness.ts";
import { TestCeph } from "#test/support/stores/ceph.ts";
import type { Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { AS_USER, type Caller, giveToUser } from "../harness/user.ts";
import { runAs, STEP_TIMEOUT_MS } from "../harness/workload.ts";
import { type Daemon, detachAtEnd, startDaemon } from "./daemon.ts";
import { behindSlowLink } from "./slow-link.ts";

/** Where Debian's libfuse3-dev has libfuse's examples. */
const PASSTHROUGH_SOURCE = "/usr/share/doc/libfuse3-dev/examples/passthrough_ll.c";
/** Ceph logs into memory by default, which its tuning guides turn off. */
const CEPH_SUBSYSTEMS = ["ms", "osd", "bluestore", "bluefs", "bdev", "rocksdb", "mds", "auth", "client", "objecter", "objectcacher"];

/**
 * @param command runs between two mounts, and returns the command that serves the next one in the foreground
 * @param mounter says who mounts, and runs the applications
 */
export async function mountPeer(
  command: (path: string, options: MountOptions) => string[],
  mounter: Caller = {},
  env: Readonly<Record<string, string>> = {},
): Promise<Filesystem> {
  const { asUser = false } = mounter;
  // The user must be able to reach a mount by root too.
  const path = join(giveToUser(tempDirectory("peer-")), "mnt");
  mkdirSync(path);
  giveToUser(path);
  let client: Daemon | null = null;
  const unmount = (): Promise<string> => runOk("umount", ["--no-canonicalize", path], { timeoutMs: STEP_TIMEOUT_MS });
  const remount = async (options: MountOptions = {}): Promise<void> => {
    if (isMounted(path)) await unmount();
    await client?.stop();
    const words = command(path, options);
    const started = startDaemon(asUser ? [...AS_USER, ...words] : words, env);
    client = started;
    detachAtEnd(path, unmount);
    await until(() => started.isRunning() && isMounted(path), `${words[0]} to mount`);
    await runAs(mounter, ["stat", path]);
  };
  await remount();
  return { path, asUser, remount, another: () => mountPeer(command, mounter, env) };
}

/** Root mounts a network filesystem for all users of a machine. This lets the ordinary user run the applications there. */
export function openToUser(filesystem: Filesystem): Filesystem {
  giveToUser(filesystem.path);
  return { ...filesystem, asUser: true };
}

/** A filesystem that the ordinary user mounts on a local directory. `prepare` returns the command of every mount, without the mountpoint. */
function localSubject(name: string, prepare: (backing: string) => Promise<string[]>): Subject {
  const start = async (): Promise<Filesystem> => {
    const command = await prepare(giveToUser(tempDirectory("backing-")));
    return await mountPeer((path) => [...command, path], { asUser: true });
  };
  return { name, isKiseki: false, start };
}

export const LOCAL_DISK: Subject = {
  name: "ext4",
  isKiseki: false,
  start: async () => {
    const path = giveToUser(tempDirectory("local-"));
    const type = (await runOk("findmnt", ["--noheadings", "--first-only", "--output", "FSTYPE", "--target", path])).trim();
    if (type !== "ext4") throw new Error(`${path} is on ${type}: set TMPDIR to a directory on ext4`);
    return { path, asUser: true, remount: async () => {} };
  },
};

/** libfuse's C example, which shows the cost of FUSE itself. Nothing else changes its files, so the kernel may cache all and write back. */
export const PASSTHROUGH = localSubject("passthrough_ll", async (backing) => {
  const program = join(giveToUser(tempDirectory("passthrough-")), "passthrough_ll");
  await runOk("gcc", ["-O2", "-D_FILE_OFFSET_BITS=64", "-I/usr/include/fuse3", PASSTHROUGH_SOURCE, "-o", program, "-lfuse3"]);
  return [program, "-f", "-o", `source=${backing},cache=always,writeback`];
});

export const GOCRYPTFS = localSubject("gocryptfs", async (backing) => {
  const password = ["-q", "-extpass", "echo bench"];
  await runAs({ asUser: true }, ["gocryptfs", "-init", "-scryptn", "10", ...password, backing]);
  return ["gocryptfs", "-fg", "-kernel_cache", ...password, backing];
});

/** One monitor, metadata server and OSD without replication, like kiseki's single node. Connections are encrypted, like kiseki's. Returns the path of ceph.conf. */
async function startCephFs(): Promise<string> {
  const { CEPH_CONF: conf } = (await TestCeph.start(["mon", "osd", "mds"])).settings;
  const quiet = `[global]\n${CEPH_SUBSYSTEMS.map((name) => `debug_${name} = 0/0\n`).join("")}`;
  await runOk("ceph", ["-c", conf, "config", "assimilate-conf", "-i", "-"], { stdin: quiet });
  return conf;
}

/** The ports in the maps from which a client learns its servers. */
async function cephPorts(conf: string): Promise<number[]> {
  const maps = await Promise.all(["mon", "osd", "fs"].map((map) => runOk("ceph", ["-c", conf, map, "dump"])));
  return [...new Set([...maps.join().matchAll(/v[12]:127\.0\.0\.1:(\d+)/g)].map(([, port]) => Number(port)))];
}

export interface NetworkSetup extends Caller {
  /** Whether the mounts reach the servers over the link of slow-link.ts. The servers reach each other directly. */
  readonly hasSlowLink?: boolean;
}

export function cephFuse({ asUser = false, hasSlowLink = false }: NetworkSetup = {}): Subject {
  const start = async (): Promise<Filesystem> => {
    const conf = await startCephFs();
    const inNetwork = hasSlowLink ? await behindSlowLink(await cephPorts(conf)) : [];
    // By default a directory's size is that of its tree. Ceph updates it late, and tar fails if it changes during a run.
    const filesystem = await mountPeer((path) => [...inNetwork, "ceph-fuse", "-f", "-c", conf, "--client_dirsize_rbytes=false", path]);
    return asUser ? openToUser(filesystem) : filesystem;
  };
  return { name: "ceph-fuse", isKiseki: false, start };
}
