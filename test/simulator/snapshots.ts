/**
 * An operator creates, rereads and deletes snapshots at random moments, concurrently with the workloads and faults. The snapshots that
 * remain are mounted at the end, after all live files have been deleted, and compared with the workloads' models.
 */
import { NodeError } from "#common/protocol/errors.ts";
import { MIB, RESPONSE_RECORDS_MAX } from "#common/protocol/limits.ts";
import { inodeOfKey, isAttrKey } from "#common/protocol/model/record-keys.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { type Application, brief } from "./application.ts";
import { attempt, Write } from "./checks.ts";
import { unlessRefused } from "./operator.ts";
import { stream } from "./runtime/random.ts";
import { scheduler } from "./runtime/scheduler.ts";
import { sleep } from "./runtime/time.ts";
import { readTree } from "./workloads/trees.ts";
import type { Workload } from "./workloads/workload.ts";
import type { Snapshot, World } from "./world.ts";

/** Rewritten and closed before each snapshot, which must then have that content. */
const WITNESS = "witness";
/** At the start of a Write's line. */
const WRITE_ID = /^[\w-]+\.\d+(?= )/gm;
const STEPS_MAX = 8;
/** Exceeds the grace period and the interval of garbage collection. */
const COLLECTION_MS = 45_000;

interface Taken extends Snapshot {
  readonly id: number;
  /** null: a fault excuses other content. */
  readonly witness: string | null;
  /** Of its first complete read. */
  digest: string | null;
}

/** Hashes all records and counters. */
async function digestOf(client: NodeClient, ns: string): Promise<string> {
  const hash = new Bun.CryptoHasher("sha256");
  const none = new Uint8Array();
  for (let from: Uint8Array = none, more = true; more;) {
    const { response } = await client.call("range", { ns, from, to: none, limit: RESPONSE_RECORDS_MAX });
    const inos = response.records.filter(({ key }) => isAttrKey(key)).map(({ key }) => inodeOfKey(key));
    const inodes = await Promise.all(inos.map((ino) => client.call("inode", { ns, ino, want: { lease: false, region0MaxBytes: 0 } })));
    const counters = new Map(inodes.map(({ response: { inode } }) => [inode.ino, inode.counters]));
    for (const { key, record } of response.records) {
      hash.update(key).update(record.value);
      hash.update(JSON.stringify([record.version, record.link, isAttrKey(key) ? counters.get(inodeOfKey(key)) : null]));
      from = Buffer.concat([key, new Uint8Array(1)]);
    }
    more = response.more;
  }
  return hash.digest("hex");
}

export class SnapshotOperator {
  readonly #world: World;
  readonly #namespaces: readonly string[];
  readonly #random = stream("snapshots");
  #taken: Taken[] = [];

  constructor(world: World, namespaces: readonly string[]) {
    this.#world = world;
    this.#namespaces = namespaces;
  }

  #setTaken(taken: Taken[]): void {
    this.#taken = taken;
    this.#world.snapshots = taken;
  }

  /** Runs until the applications finish. `app` writes the witness. */
  async work(app: Application): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    for (let step = 0; step < STEPS_MAX; step++) {
      await Promise.race([sleep(random.scale(1, 60_000)), world.stirred.promise]);
      if (world.isEnding) return;
      await sleep(random.scale(0.01, 1_000));
      const old = this.#taken.length > 0 && random.chance(0.5) ? random.pick(this.#taken) : null;
      await unlessRefused(world, old === null ? this.#create(app, random.pick(this.#namespaces), `s${step}`) : this.#revisit(old));
    }
  }

  async #create(app: Application, ns: string, name: string): Promise<void> {
    const world = this.#world;
    const { text } = new Write(app, Math.round(this.#random.scale(10, MIB / 8)));
    const failure = await attempt(app, () => app.writeFile(`/${ns}/${WITNESS}`, text));
    await world.asOperator(async (client) => {
      const fromMs = scheduler.nowMs;
      const { id } = (await client.call("snapshotCreate", { ns, name, token: 0 })).response.snapshot;
      world.history.note("operator", `created snapshot ${name} of ${ns}`);
      const isCertain = failure === null && world.powerLostMs === 0 && !world.wasCutOff(app.mount);
      const taken: Taken = { ns, name, id, period: world.periodSince(fromMs), witness: isCertain ? text : null, digest: null };
      this.#setTaken([...this.#taken, taken]);
      await this.#compare(client, taken);
    });
  }

  async #revisit(taken: Taken): Promise<void> {
    await this.#world.asOperator(async (client) => {
      await this.#compare(client, taken);
      if (this.#random.chance(0.4)) return;
      await this.#delete(client, taken);
    });
  }

  async #delete(client: NodeClient, taken: Taken): Promise<void> {
    this.#setTaken(this.#taken.filter((other) => other !== taken));
    await client.call("snapshotDelete", { ns: taken.ns, id: taken.id });
    this.#world.history.note("operator", `deleted snapshot ${taken.name}`);
  }

  async #compare(client: NodeClient, taken: Taken): Promise<void> {
    const digest = await digestOf(client, snapshotAddress(taken.ns, taken.id)).catch((error: unknown) => {
      if (error instanceof NodeError && error.code === "not_found" && error.message.startsWith("snapshot"))
        this.#world.history.find("a snapshot is lost", `${taken.name}: ${error.message}`);
      throw error;
    });
    taken.digest ??= digest;
    if (digest !== taken.digest) this.#world.history.find("a snapshot changes", taken.name);
  }

  /**
   * After the faults, when the live namespaces are empty. The snapshots are read and deleted in random order, so that each must survive the purge of others.
   * `mount` gives an application on a new mount of the snapshot.
   */
  async verifyAndDelete(mount: (snapshot: Snapshot) => Promise<Application>, workloads: readonly Workload[]): Promise<void> {
    const world = this.#world;
    if (this.#taken.length > 0) await sleep(COLLECTION_MS);
    for (const taken of this.#random.some(this.#taken, this.#taken.length)) {
      await world.asOperator((client) => this.#compare(client, taken));
      const app = await mount(taken);
      await this.#checkContent(app, taken);
      for (const workload of workloads) await workload.checkSnapshot?.(app, taken.period, taken.ns);
      await app.mount.unmount();
      await world.asOperator((client) => this.#delete(client, taken));
    }
    // Commands that timed out may have left others.
    await world.asOperator(async (client) => {
      for (const ns of this.#namespaces)
        for (const { id } of (await client.call("snapshotList", { ns })).response.snapshots)
          await client.call("snapshotDelete", { ns, id });
    });
  }

  /** Every file is readable, and none has a write that began after the snapshot. */
  async #checkContent(app: Application, { ns, name, period, witness }: Taken): Promise<void> {
    const { history, writtenMs } = this.#world;
    for (const content of await readTree(app, `/${ns}`)) {
      const later = content.match(WRITE_ID)?.find((id) => (writtenMs.get(id) ?? 0) > period.toMs);
      if (later !== undefined) history.find("a snapshot has later data", `${later} is in ${name}`);
    }
    const found = witness === null ? null : await app.readFile(`/${ns}/${WITNESS}`);
    if (found !== witness) history.find("closed data is not in a snapshot", `${name} has ${brief(found ?? "")}`);
  }
}
