/** A single node with two namespaces and little free space. Its S3 store is in memory, because only that can be copied in one instant. */
import { dirname, join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "../../support/deadline.ts";
import { KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../../support/harness.ts";
import { smallDisk } from "../../support/node/disk.ts";
import { MemoryBucket } from "../../support/stores/memory-bucket.ts";
import { SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../../support/stores/scripted-s3.ts";
import { User } from "./user.ts";

/** With "disk" the chunks are in the data directory, so there is no metadata backup. */
export const LIMITS = ["tenant quota", "disk", "namespace quota"] as const;
type Limit = (typeof LIMITS)[number];

/** On a disk, the databases' logs take space too, and a backup needs the last 2 %. */
const DISK_MARGIN_BYTES = 8 * MIB;
const MOVED_CHUNKS = "s3://bucket/moved";
/** A job may wait for several others. */
const JOB_TIMEOUT_MS = 400_000;
const env = SCRIPTED_KEYS;

export class TightSite {
  readonly limit: Limit;
  readonly users = [new User("default"), new User("two")];
  node: TestNode;
  readonly #s3 = new ScriptedS3();
  /** The copies of the bucket that restored nodes see, by their access keys. */
  readonly #copies = new Map<string, MemoryBucket>();

  constructor(limit: Limit) {
    this.limit = limit;
    this.#s3.rule = (request) => this.#copies.get(/Credential=(\w+)/.exec(request.headers.get("authorization"))[1])?.execute(request);
    const end = () => this.#s3[Symbol.dispose]();
    onCleanUp({ end, endNow: end });
  }

  async start(): Promise<void> {
    const isLocal = this.limit === "disk";
    const dataDir = join(isLocal ? await smallDisk("160M") : tempDirectory("site-"), "data");
    const args = ["--gc-grace", "2s", "--metadata-backup-interval", "1s", ...(isLocal ? [] : this.#s3.args)];
    this.node = await TestNode.start({ dataDir, args, env });
    // The node remembers its store, and must not be given the old one after a move.
    args.length = 2;
    await this.kiseki("policy", "set", "key_health_interval_ms=500", "--data-dir", dataDir);
    await this.kiseki("namespace", "create", "two", ...(await this.connection()));
    await this.#mountAll();
  }

  mount(namespace: string): Promise<TestMount> {
    return TestMount.mount(this.node, { namespace, args: ["-o", "cache_l2_max=0,transfer_workers=1"] });
  }

  kiseki(...args: string[]): Promise<string> {
    return runOk(KISEKI, args, { env, timeoutMs: JOB_TIMEOUT_MS });
  }

  async connection({ addr } = this.node): Promise<string[]> {
    return ["--data-addr", addr, "--credentials", await this.node.credentials("t")];
  }

  /** Waits for a metadata backup of all files, and restarts with this interval. New mounts have no credit, which would blur the limit. */
  async settle(backupInterval: string): Promise<void> {
    const { requests } = this.#s3;
    requests.length = 0;
    // After a restart with mounts, the node would keep their chunks for ten minutes.
    await this.#unmountAll();
    // A backup writes this object up to twice, and one may have been running.
    const isBackedUp = () => requests.filter(({ kind, keys }) => kind === "put" && keys[0].endsWith("/tenant-t")).length >= 4;
    if (this.limit !== "disk") await until(isBackedUp, "a metadata backup");
    await this.node.restart("SIGTERM", ["--metadata-backup-interval", backupInterval]);
    await this.#mountAll();
  }

  async leaveFree(bytes: number): Promise<void> {
    if (this.limit === "disk") {
      const [blocks, blockBytes] = (await runOk("stat", ["-fc", "%a %S", this.users[0].mount.path])).split(" ").map(Number);
      const fillerBytes = blocks * blockBytes - bytes - DISK_MARGIN_BYTES;
      await runOk("fallocate", ["-l", String(fillerBytes), join(dirname(this.node.dataDir), "filler")]);
    } else {
      const scope = this.limit === "tenant quota" ? [] : ["--namespace", "default"];
      await this.#limit(...scope, "--bytes", String((await this.usedBytes()) + bytes));
    }
  }

  async limitTenant(bytes: number): Promise<void> {
    await this.#limit("--bytes", String(bytes));
  }

  async usedBytes(): Promise<number> {
    return JSON.parse(await this.#limit("--json")).used.bytes;
  }

  copyChunks(...more: string[]): Promise<string> {
    const target = ["--to", MOVED_CHUNKS, "--s3-endpoint", this.#s3.endpoint];
    return this.kiseki("move-chunks", "--data-dir", this.node.dataDir, ...target, ...more);
  }

  async switchStores(): Promise<void> {
    await this.#unmountAll();
    await this.node.stop();
    await this.copyChunks("--switch");
    await this.node.restart();
  }

  /** The unchanged files that would be lost with the node's disk at this instant. */
  async lostByMetadataBackup(): Promise<string[]> {
    const [copy, drill] = [new MemoryBucket(), { ...env, AWS_ACCESS_KEY_ID: `drill${this.#copies.size}` }];
    for (const [key, object] of this.#s3.bucket.objects) copy.objects.set(key, object);
    this.#copies.set(drill.AWS_ACCESS_KEY_ID, copy);
    const dataDir = tempDirectory("restored-");
    const from = ["--from", SCRIPTED_CHUNKS, "--s3-endpoint", this.#s3.endpoint, "--ca", join(this.node.dataDir, "pki")];
    const said = await runOk(KISEKI, ["restore", "--in-place", ...from, "--data-dir", dataDir], { env: drill });
    await using restored = await TestNode.start({ dataDir, env: drill });
    return await this.lostAt(restored, Date.parse(/as of (\S+Z)/.exec(said)[1]), run);
  }

  /** The files that a node lacks, of those that have not changed since `sinceMs`. With `runOk`, all its other files must be readable too. */
  async lostAt(node: TestNode, sinceMs: number, execute: typeof run | typeof runOk = runOk): Promise<string[]> {
    const lost = this.users.map(async (user) => {
      const copy = tempDirectory("copy-");
      await execute(KISEKI, ["sync", `kiseki://${user.namespace}/`, `${copy}/`, ...(await this.connection(node))]);
      return user.lostIn(copy, sinceMs);
    });
    return (await Promise.all(lost)).flat();
  }

  #limit(...args: string[]): Promise<string> {
    return this.kiseki("tenant", "limit", "t", "--data-addr", this.node.addr, "--ca", join(this.node.dataDir, "pki"), ...args);
  }

  async #mountAll(): Promise<void> {
    const mounts = await Promise.all(this.users.map(({ namespace }) => this.mount(namespace)));
    for (const [i, user] of this.users.entries()) user.mount = mounts[i];
  }

  async #unmountAll(): Promise<void> {
    await Promise.all(this.users.map(({ mount }) => mount.unmount()));
  }
}
