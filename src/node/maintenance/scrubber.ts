/**
 * Slowly verifies every record and chunk, so that corruption is found while a replica or a backup still has the data. That includes the
 * records of snapshots, and the copies that this node keeps as a replica. A round starts a week after the previous one started, and resumes
 * after a restart (DIR/scrub.json). A second loop rechecks the findings, so that they end soon after their remedy.
 * A third reads the pages that have no checksum, as after an upgrade from 0.8.0, which gives them one. It also runs without rounds.
 */
import { readFileSync } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import { z } from "zod";
import { Serial } from "#common/async/serial.ts";
import { orFallback } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { replaceFile } from "#common/process/replace-file.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_PARTS, KIB, MIB } from "#common/protocol/limits.ts";
import { stepsWithoutSums } from "#common/sqlite/database-files.ts";
import type { LocalShards } from "#node/cluster/member.ts";
import { type Findings, type ShardName, savedFindingsSchema } from "#node/health/findings.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import type { ScrubPosition, ScrubStep } from "#node/metadata/engine.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { faultOf, reportFault } from "./chunk-faults.ts";

const RATE_DEFAULT_BYTES = 10 * MIB;
const ROUND_INTERVAL_MS = 7 * 24 * 3_600_000;
/** This pause lets clients reconnect first. */
const START_PAUSE_MS = 10_000;
const IDLE_MS = 60_000;
/** A recheck reads one step of each corrupt shard, and one corrupt chunk of each tenant. */
const RECHECK_MS = 10_000;
/** Looking a chunk up counts as reading this much. */
const LOOKUP_BYTES = 4 * KIB;
/** The pause after each shard at the default rate. Even an empty shard takes the thread about 10 ms, and there may be thousands. */
const SHARD_PAUSE_MS = 1_000;

const stateSchema = z.object({
  begunAt: z.iso.datetime(),
  /** The time of the round's end, or null while the round is running. */
  endedAt: z.iso.datetime().nullable(),
  /** Finished shards, as <tenant>/<namespace>. */
  shardsDone: z.array(z.string()).default([]),
  /** Tenants whose chunks are finished, and the finished parts of the next one's. */
  tenantsDone: z.array(z.string()),
  partsDone: z.number(),
  chunks: z.number(),
  bytes: z.number(),
  damagedChunks: z.number(),
  findings: savedFindingsSchema.default({ shards: [], chunks: [] }),
});
/** The state of the last round. */
type ScrubState = z.infer<typeof stateSchema>;

export interface ScrubberOptions {
  /** The tenants that this node serves. */
  readonly tenants: ReadonlyMap<string, Tenant>;
  readonly shards: LocalShards;
  /** The path of a shard's database. */
  readonly fileOf: (name: ShardName) => string;
  readonly findings: Findings;
  /** DIR/scrub.json. */
  readonly path: string;
  /** The read rate limit. 0 disables the rounds. */
  readonly bytesPerSecond: number | undefined;
  /** An object store scrubs itself, so its chunks are read only if a rate is given. */
  readonly hasObjectStore: boolean;
  readonly logger: Logger;
}

/** The step at which a scrub of a shard first met corruption. */
interface FirstFinding {
  readonly at: ScrubPosition | null;
}

const keyOf = ({ tenant, namespace }: ShardName): string => `${tenant}/${namespace}`;

export class Scrubber {
  readonly #options: ScrubberOptions;
  readonly #bytesPerSecond: number;
  readonly #readsChunks: boolean;
  readonly #stopping = new AbortController();
  readonly #saves = new Serial();
  /** The first findings, by keyOf. */
  readonly #firstFindings = new Map<string, FirstFinding>();
  /** The shards that were searched for pages without a checksum since the start, by keyOf. */
  readonly #withSums = new Set<string>();
  #running: Promise<unknown> = Promise.resolve();
  #state: ScrubState;

  constructor(options: ScrubberOptions) {
    this.#options = options;
    this.#bytesPerSecond = options.bytesPerSecond || RATE_DEFAULT_BYTES;
    this.#readsChunks = !options.hasObjectStore || options.bytesPerSecond !== undefined;
    this.#state = readState(options.path) ?? newRound(new Date(0), new Date(0));
    options.findings.load(this.#state.findings);
    this.#count();
  }

  #count(): void {
    nodeCounts.damagedChunks = this.#state.damagedChunks;
    if (this.#state.endedAt !== null) nodeCounts.scrubbedAt = Date.parse(this.#state.endedAt);
  }

  start(): void {
    const rounds = this.#options.bytesPerSecond === 0 ? null : this.#repeat(() => this.#continueRound());
    this.#running = Promise.all([rounds, this.#repeat(() => this.#recheck()), this.#repeat(() => this.#addSums())]);
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    await this.#running;
    await this.#saveFindings();
  }

  get #isStopped(): boolean {
    return this.#stopping.signal.aborted;
  }

  async #repeat(work: () => Promise<void>): Promise<void> {
    await this.#sleep(START_PAUSE_MS);
    while (!this.#isStopped) {
      try {
        await work();
      } catch (error) {
        // An object store may be unreachable for a while.
        this.#options.logger.error({ err: error }, "scrubbing was interrupted; resuming in a minute");
        await this.#sleep(IDLE_MS);
      }
    }
  }

  async #continueRound(): Promise<void> {
    const { begunAt, endedAt } = this.#state;
    if (endedAt === null) await this.#round();
    else if (Date.now() - Date.parse(begunAt) >= ROUND_INTERVAL_MS) this.#state = newRound(new Date(), null);
    else await this.#sleep(IDLE_MS);
  }

  async #round(): Promise<void> {
    const { tenants, shards, findings, logger } = this.#options;
    const subject = this.#readsChunks ? "all chunks and records" : "all records";
    logger.info({ begunAt: this.#state.begunAt, bytesPerSecond: this.#bytesPerSecond }, `scrubbing: verifying ${subject}`);
    const done = new Set(this.#state.shardsDone);
    for (const name of shards.list().filter((shard) => !done.has(keyOf(shard)))) {
      await this.#scrubShard(name);
      await this.#findMissingChunks(name);
      if (this.#isStopped) return await this.#save();
      this.#state.shardsDone.push(keyOf(name));
      await this.#sleep(SHARD_PAUSE_MS * Math.min(1, RATE_DEFAULT_BYTES / this.#bytesPerSecond));
    }
    for (const [name, tenant] of this.#readsChunks ? tenants : []) {
      if (this.#state.tenantsDone.includes(name)) continue;
      for (let part = this.#state.partsDone; part < CHUNK_PARTS; part++) {
        await this.#readChunks(tenant, part);
        if (this.#isStopped) return await this.#save();
        this.#state.partsDone = part + 1;
      }
      this.#state.tenantsDone.push(name);
      this.#state.partsDone = 0;
      await this.#save();
    }
    this.#state.endedAt = new Date().toISOString();
    this.#count();
    await this.#save();
    const { chunks, bytes, damagedChunks } = this.#state;
    logger.info({ chunks, bytes, damagedChunks, corruptNamespaces: findings.shards.length }, `scrubbed: ${subject} were read`);
  }

  async #addSums(): Promise<void> {
    for (const name of this.#options.shards.list()) {
      if (this.#isStopped) return;
      if (this.#withSums.has(keyOf(name))) continue;
      if (await this.#addSumsTo(name)) this.#withSums.add(keyOf(name));
      await nextTurn();
    }
    await this.#sleep(IDLE_MS);
  }

  /** Returns false if the shard cannot be read now. The shard reads its pages itself, because a checkpoint may be writing them. */
  async #addSumsTo(name: ShardName): Promise<boolean> {
    // A low rate is meant for the weekly round, and would leave the pages unprotected for long.
    const bytesPerSecond = Math.max(this.#bytesPerSecond, RATE_DEFAULT_BYTES);
    for (const page of stepsWithoutSums(this.#options.fileOf(name))) {
      const at: ScrubPosition = { table: "pages", after: page - 1 };
      // A step makes no progress during a checkpoint.
      for (let isDone = false; !isDone;) {
        const step = await this.#step(name, at);
        if (step === null || this.#isStopped) return false;
        // A repair or a new copy gives all pages a checksum.
        if (step.corrupt.length > 0) return true;
        await this.#sleep((1_000 * step.bytes) / bytesPerSecond);
        isDone = !Bun.deepEquals(step.next, at);
      }
    }
    return true;
  }

  /** @returns whether all of the shard was read, and is intact */
  async #scrubShard(name: ShardName): Promise<boolean> {
    let first: FirstFinding | null = null;
    let at: ScrubPosition | null = null;
    do {
      const step = await this.#step(name, at);
      if (step === null || this.#isStopped) return false;
      if (step.corrupt.length > 0) first ??= { at };
      await this.#spend(step.bytes);
      at = step.next;
    } while (at !== null);
    if (first === null) this.#firstFindings.delete(keyOf(name));
    else this.#firstFindings.set(keyOf(name), first);
    return first === null;
  }

  /** Scrubs one step of a shard, or returns null if the shard is gone. A corrupt database ends the scrub of its shard alone. */
  async #step(name: ShardName, at: ScrubPosition | null): Promise<ScrubStep | null> {
    const { shards, findings } = this.#options;
    try {
      const step = (await (await shards.open(name))?.scrub(at)) ?? null;
      for (const record of step?.corrupt ?? []) findings.addShard(name.tenant, name.namespace, record);
      return step;
    } catch (error) {
      if (!(error instanceof NodeError) || (error.code !== "damaged" && error.code !== "not_found")) throw error;
      if (error.code === "not_found") return null;
      // The shard has usually reported it, with the file's path, which this error lacks.
      if (!findings.hasShard(name.tenant, name.namespace)) findings.addShard(name.tenant, name.namespace, error);
      return { corrupt: [error.message], bytes: 0, next: null };
    }
  }

  #serves(tenant: Tenant): boolean {
    return !this.#isStopped && this.#options.tenants.get(tenant.name) === tenant;
  }

  /** A listing cannot show the chunks that the store has lost. */
  async #findMissingChunks(name: ShardName): Promise<void> {
    const tenant = this.#options.tenants.get(name.tenant);
    // A migration deletes chunks that converted records still list.
    if (tenant === undefined || tenant.isUnmigrated || !this.#readsChunks) return;
    for (let part = 0; part < CHUNK_PARTS && this.#serves(tenant); part++) {
      let ids = await this.#referencedChunks(name, part);
      for (; ids.length > 0; ids = await this.#referencedChunks(name, part, ids.at(-1))) {
        for (const id of ids) {
          if (!this.#serves(tenant)) return;
          if (!(await tenant.chunks.exists(id))) await this.#checkChunk(tenant, id);
          await this.#sleep((1_000 * LOOKUP_BYTES) / this.#bytesPerSecond);
        }
      }
    }
  }

  /** The namespace may have been deleted meanwhile. A corrupt database is a finding already. */
  async #referencedChunks(name: ShardName, part: number, after?: Uint8Array): Promise<Uint8Array[]> {
    const shard = await this.#options.shards.open(name);
    return await Promise.try(() => shard?.referencedChunks(part, after) ?? []).catch(onCodes(["not_found", "damaged"], []));
  }

  async #readChunks(tenant: Tenant, part: number): Promise<void> {
    if (!this.#serves(tenant)) return;
    for await (const page of tenant.chunks.listPart(part)) {
      for (const { id, bytes } of page) {
        if (!this.#serves(tenant)) return;
        await this.#checkChunk(tenant, id);
        this.#state.chunks++;
        await this.#spend(bytes);
      }
    }
  }

  async #checkChunk(tenant: Tenant, id: Uint8Array): Promise<void> {
    const fault = await faultOf(tenant, id);
    if (fault === null) return;
    this.#state.damagedChunks++;
    this.#count();
    reportFault(tenant, id, fault, this.#options.findings, this.#options.logger);
  }

  async #recheck(): Promise<void> {
    const { tenants, shards, findings } = this.#options;
    const present = new Set(findings.shards.length === 0 ? [] : shards.list().map(keyOf));
    for (const name of findings.shards) {
      // A replica's copy stays corrupt until it is replaced.
      if (!present.has(keyOf(name)) || (tenants.has(name.tenant) && (await this.#isIntactAgain(name))))
        findings.removeShard(name.tenant, name.namespace);
    }
    for (const [name, chunks] of Map.groupBy(findings.chunks, ({ tenant }) => tenant)) {
      const tenant = tenants.get(name);
      for (const chunk of chunks) {
        if (this.#isStopped || (tenant !== undefined && (await faultOf(tenant, Uint8Array.fromHex(chunk.id)))?.isReferenced === true))
          break;
        findings.removeChunk(chunk);
      }
    }
    await this.#saveFindings();
    await this.#sleep(RECHECK_MS);
  }

  async #isIntactAgain(name: ShardName): Promise<boolean> {
    const first = this.#firstFindings.get(keyOf(name));
    if (first !== undefined && (await this.#step(name, first.at))?.corrupt.length !== 0) return false;
    return await this.#scrubShard(name);
  }

  async #spend(bytes: number): Promise<void> {
    if (this.#state.endedAt === null) this.#state.bytes += bytes;
    await this.#sleep((1_000 * bytes) / this.#bytesPerSecond);
  }

  async #sleep(ms: number): Promise<void> {
    const { signal } = this.#stopping;
    if (signal.aborted) return;
    const over = Promise.withResolvers<void>();
    const timer = setTimeout(over.resolve, ms);
    timer.unref();
    signal.addEventListener("abort", over.resolve as () => void);
    await over.promise;
    clearTimeout(timer);
    signal.removeEventListener("abort", over.resolve as () => void);
  }

  async #saveFindings(): Promise<void> {
    if (!Bun.deepEquals(this.#state.findings, this.#options.findings.saved)) await this.#save();
  }

  async #save(): Promise<void> {
    const { path, findings, logger } = this.#options;
    this.#state.findings = findings.saved;
    try {
      await this.#saves.run(() => replaceFile(path, JSON.stringify(this.#state)));
    } catch (error) {
      // The next start repeats the unsaved work.
      logger.error({ err: error }, "cannot save the scrubber's progress");
    }
  }
}

/** An error handler that returns `result` for these codes. */
function onCodes<T>(codes: readonly NodeError["code"][], result: T): (error: unknown) => T {
  return (error) => {
    if (error instanceof NodeError && codes.includes(error.code)) return result;
    throw error;
  };
}

function newRound(begun: Date, ended: Date | null): ScrubState {
  const nothing = { shardsDone: [], tenantsDone: [], partsDone: 0, chunks: 0, bytes: 0, damagedChunks: 0 };
  return { begunAt: begun.toISOString(), endedAt: ended?.toISOString() ?? null, ...nothing, findings: { shards: [], chunks: [] } };
}

/** The saved state of the scrub, or null if the file is missing or invalid. */
function readState(path: string): ScrubState | null {
  return orFallback(null, () => stateSchema.parse(JSON.parse(readFileSync(path, "utf8"))));
}
