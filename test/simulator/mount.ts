/** A mount: the real client in a simulated process, and in place of the kernel and the supervisor a queue of requests that outlives the process. */
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type OpenedFilesystem, openFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { mountWithinGrant } from "#client/assembly/within-grant.ts";
import type { MountView } from "#client/control/mount-view.ts";
import { type Credentials, grantFile } from "#client/crypto/credentials.ts";
import { userCommands } from "#client/daemon/status/user-commands.ts";
import { DeadProcess } from "#client/daemon/upgrade/dead-process.ts";
import { journalBytes } from "#client/fs/journal/journal.ts";
import type { Caller, KernelCache, Vfs } from "#client/fs/posix/vfs.ts";
import { SupervisedMemory } from "#client/supervisor/supervised-memory.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { type MountConfig, resolveMountConfig } from "#common/config/mount-config.ts";
import { duplicate } from "#ffi/libc/libc.ts";
import { type History, messageWithCauses } from "./history.ts";
import { Disk } from "./runtime/disk.ts";
import type { Random } from "./runtime/random.ts";
import { SimProcess, scheduler } from "./runtime/scheduler.ts";
import { sleep } from "./runtime/time.ts";
import type { Site } from "./site.ts";

/** From the kernel to the process, and back. */
const FUSE_MS = 0.01;
/** The supervisor's pause before it replaces a process that could not start. */
const RESTART_MS = 2_000;
const RENEWAL_POLL_MS = 100;

const done = async (): Promise<void> => {};
/** The simulated kernel caches neither names nor pages. */
const NO_CACHE: KernelCache = {
  invalidateInode: done,
  invalidateRange: done,
  invalidateAttributes: done,
  invalidateEntry: done,
  endNames: done,
  forgetRequests: () => {},
  endAllNames: () => {},
  yieldTo: () => false,
};

/** The part of World that a mount uses. */
interface Surroundings {
  readonly site: Site;
  readonly directory: string;
  readonly history: History;
  readonly addresses: readonly string[];
  readonly namespaces: readonly string[];
  credentials(): Credentials;
  wasCutOff(mount: Mount, sinceMs: number): boolean;
}

type Send = (process: SimProcess, opened: OpenedFilesystem) => void;

export class Mount {
  /** By the filesystem of each of its processes. */
  readonly commands = new WeakMap<Vfs, ReturnType<typeof userCommands>>();
  readonly name: string;
  readonly config: MountConfig;

  crashes = 0;
  readonly #world: Surroundings;
  /** Those of its first process. A renewal changes only the certificate. */
  readonly #credentials: Credentials;
  readonly #credentialsPath: string;
  readonly #disk: Disk;
  readonly #memoryFd: number;
  #process: SimProcess | null = null;
  #opened: OpenedFilesystem | null = null;
  #renewedCert: string | null = null;
  #lastRequest = 0;
  /** Requests without a reply. The kernel sends them again to the next process. */
  readonly #requests = new Set<Send>();
  /** By inode: the end of the queue for its i_rwsem. */
  readonly #inodeLocks = new Map<number, Promise<unknown>>();
  #onServing: (() => void)[] = [];

  constructor(world: Surroundings, name: string, options: Readonly<Record<string, string>>, credentials = world.credentials()) {
    this.#world = world;
    this.#credentials = credentials;
    this.#credentialsPath = join(world.directory, `${name}.json`);
    this.#disk = new Disk(join(world.directory, name), { isCache: true });
    this.name = name;
    const given = {
      data_addr: world.addresses.join(","),
      tenant: world.site.tenant,
      namespace: world.namespaces.join(),
      credentials: this.#credentialsPath,
      cache_dir: this.#disk.directory,
      cache_l1_max: "32M",
      cache_l2_max: "0",
      ...options,
    };
    const settings = Object.entries(given).map(([name, text]) => ({ name, text, source: name }));
    this.config = mountWithinGrant(resolveMountConfig("/mnt", [settings as Parameters<typeof resolveMountConfig>[1][0]], []), credentials);
    const supervised = SupervisedMemory.create(journalBytes(this.config.cacheL1MaxBytes));
    supervised.settings = { config: this.config, identity: this.#identity, init: "", hasModes: false };
    this.#memoryFd = supervised.fd;
  }

  static chooseOptions(random: Random): Record<string, string> {
    const waitMode = random.pick([{}, {}, { hard: "true" }, { hard: "true" }, { soft: "true" }]);
    return { wsync: String(random.chance(0.2)), ...(random.chance(0.2) ? { cache_mode: "bypass" } : {}), ...waitMode };
  }

  get #identity() {
    const { cluster, tenant, ca, cert, key } = this.#credentials;
    return { cluster, tenant, ca, cert, key };
  }

  /** The number of times that the mount's current process has connected to an owner. */
  get connections(): number {
    return this.#opened?.client.node.connections ?? 0;
  }

  /** Whether a node has confirmed the mount's session within the time of a lease. */
  get hasLease(): boolean {
    return (this.#opened?.client.node.leaseValidUntilMs ?? 0) > scheduler.nowMs;
  }

  get hasGrant(): boolean {
    return this.#credentials.grant !== undefined;
  }

  /** Replaces the credentials file, and waits until the mount uses it. @returns the certificate that it used before */
  async renew({ kek, grant, ...identity }: Credentials): Promise<string> {
    if (grant === undefined) throw new Error("expected a grant");
    const before = this.#renewedCert ?? this.#credentials.cert;
    // The rename gives the file a virtual time. Two renewals can have the same real one.
    const next = `${this.#credentialsPath}.new`;
    writeFileSync(next, JSON.stringify(grantFile(identity, { grantKey: kek, grant })), { mode: 0o600 });
    renameSync(next, this.#credentialsPath);
    while (this.#opened?.client.renewal.tls.cert !== identity.cert) await sleep(RENEWAL_POLL_MS);
    this.#renewedCert = identity.cert;
    return before;
  }

  /** A mount of one namespace has no directory for it. */
  pathOf(path: string): string {
    const { namespaces } = this.config;
    const prefix = namespaces.length === 1 ? `/${namespaces[0]}` : "";
    return path.startsWith(prefix) ? path.slice(prefix.length) : path;
  }

  /** An idle mount has no use for memory but as a cache, and owes the node nothing. */
  checkIdle(): void {
    if (this.#opened === null) return;
    const { client, writer } = this.#opened;
    const left = { pinnedCells: client.arena.pinnedCount, dirtyCells: writer.buffer.dirtyCells, owedBytes: writer.space.bytes };
    if (Object.values(left).some((count) => count !== 0))
      this.#world.history.find("a mount leaks", `${this.name}: ${JSON.stringify(left)}`);
  }

  /** The steps of mountMain(), without the kernel's device. */
  async #open(isRestart: boolean): Promise<OpenedFilesystem> {
    const supervised = SupervisedMemory.restore(duplicate(this.#memoryFd));
    const dead = isRestart ? new DeadProcess(supervised, -1) : null;
    const job = {
      config: this.config,
      credentials: { ...this.#credentials, ...supervised.settings.identity, kek: new Uint8Array(this.#credentials.kek) },
      log: this.#world.history.logger(this.name),
      stop: new AbortController().signal,
      memory: supervised.journal,
      dead,
    };
    const opened = await openFilesystem(job, dead, supervised);
    if (dead !== null) {
      const { files, namespaces } = await dead.handOver();
      await opened.filesystem.openAgain(files, namespaces);
      dead.lockAgain(opened.locks, opened.filesystem);
    }
    // Only the commands of the trash are sent, and they need no view of the mount.
    this.commands.set(opened.filesystem, userCommands(opened, {} as MountView, this.config));
    opened.attach(NO_CACHE);
    if (this.hasGrant) opened.client.renewal.start();
    return opened;
  }

  async start(isRestart = false): Promise<void> {
    const process = new SimProcess(this.name);
    this.#process = process;
    this.#disk.attach(process);
    const opened = await process.run(() => this.#open(isRestart));
    if (process.isDead) return;
    this.#opened = opened;
    for (const send of this.#requests) send(process, opened);
    for (const resolve of this.#onServing.splice(0)) resolve();
  }

  /** kill -9 of the mount's process. Resolves when another process serves. */
  async kill(restartMs: number): Promise<void> {
    const serving = new Promise<void>((resolve) => this.#onServing.push(resolve));
    this.#replace(restartMs);
    await serving;
  }

  #replace(afterMs: number): void {
    if (this.#process === null) return;
    this.#process.kill();
    this.crashes++;
    [this.#process, this.#opened] = [null, null];
    const startedMs = scheduler.nowMs;
    sleep(afterMs)
      .then(() => this.start(true))
      .catch((error: unknown) => {
        const rule = "a mount's next process fails to start";
        if (this.#world.wasCutOff(this, startedMs) && error instanceof Error && error.name === "TransportError")
          this.#world.history.note(this.name, `${rule}: ${messageWithCauses(error)}`);
        else this.#world.history.find(rule, `${this.name}: ${messageWithCauses(error)}`);
        this.#replace(RESTART_MS);
      });
  }

  async freeze(ms: number): Promise<void> {
    const process = this.#process;
    process?.freeze();
    await sleep(ms);
    process?.thaw();
  }

  /** @throws the error that the mount's process would exit with */
  async unmount(): Promise<void> {
    const [process, opened] = [this.#process, this.#opened];
    await process?.run(() => opened?.close()).finally(() => process.kill());
  }

  /** One FUSE request. */
  request<T>(pid: number, call: (vfs: Vfs, caller: Caller, opened: OpenedFilesystem) => MaybePromise<T>): Promise<T> {
    const kernel = scheduler.current;
    const caller = { uid: 0, gid: 0, pid, umask: 0, request: ++this.#lastRequest, onInterrupt: () => {} };
    return new Promise((resolve, reject) => {
      const send: Send = (process, opened) => {
        process.post(FUSE_MS, () => {
          // A process that dies just before its reply has done the work, and the request comes again.
          const reply = (settle: () => void) =>
            kernel.post(FUSE_MS, () => {
              if (!process.isDead && this.#requests.delete(send)) settle();
            });
          Promise.try(() => call(opened.filesystem, caller, opened)).then(
            (result) => reply(() => resolve(result)),
            (error) => reply(() => reject(error)),
          );
        });
      };
      this.#requests.add(send);
      if (this.#process !== null && this.#opened !== null) send(this.#process, this.#opened);
    });
  }

  /** Runs `work` with the kernel's lock on each inode, taken in ascending order. */
  locked<T>(inos: readonly number[], work: () => Promise<T>): Promise<T> {
    const [first, ...others] = [...new Set(inos)].sort((a, b) => a - b);
    if (first === undefined) return work();
    const result = (this.#inodeLocks.get(first) ?? Promise.resolve()).then(() => this.locked(others, work));
    this.#inodeLocks.set(first, result.catch(done));
    return result;
  }
}
