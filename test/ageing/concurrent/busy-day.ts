/** The jobs of users and of maintenance on one site. A seed chooses when each starts. Each returns or throws its findings. */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { Chance } from "../../random/settings.ts";
import { Dialog, runOk, TestNode, tempDirectory } from "../../support/harness.ts";
import { IS_LONG } from "../../support/long.ts";
import { eventually } from "../site.ts";
import { LIMITS, TightSite } from "./tight-site.ts";
import { PIECE_BYTES, type User } from "./user.ts";

/** The jobs start within this time, and most take longer. */
const START_SPREAD_MS = 3_000;
/** Files that no user changes. Copies of their live bytes exceed the free space. */
const COLD_FILES = 3;
const COLD_FILE_BYTES = 4 * MIB;
/** A file that both namespaces have. */
const SHARED_BYTES = 2 * MIB;
const USER_ROUNDS = 4;
const OVERWRITE_BYTES = 40 * KIB;
/**
 * The free space beyond the users' writes. Without maintenance they need a third of it: a write is refused 0.5 MiB early, and each mount
 * reserves ahead (NODE-7). The rest is for the second copy that a key rotation makes of the data in the snapshot (CRED-7).
 */
const MARGIN_BYTES = 6 * MIB;
const RECORDS_BYTES = 256 * KIB;

type Job = () => Promise<unknown>;

export class BusyDay {
  readonly site: TightSite;
  readonly findings: string[] = [];
  /** When each job ran, in milliseconds since the first began. */
  readonly times = new Map<string, [from: number, to: number]>();
  readonly #chance: Chance;
  readonly #backups = join(tempDirectory("backups-"), "backups");
  #startMs = 0;

  constructor(seed: number) {
    this.#chance = new Chance(seed);
    this.site = new TightSite(LIMITS[seed % LIMITS.length]);
  }

  async run(): Promise<void> {
    await this.#prepare();
    this.#startMs = Date.now();
    const started = Object.entries(this.#chooseJobs()).map(async ([name, job]) => {
      await Bun.sleep(this.#chance.below(START_SPREAD_MS));
      await this.#runJob(name, job);
    });
    await Promise.all(started);
    await this.#runJob("usage", () => this.#checkUsage());
    const { site } = this;
    if (site.limit !== "disk") await this.#runJob("last metadata backup", () => site.lostByMetadataBackup());
    if (this.times.has("move")) await this.#runJob("switch", () => site.switchStores());
    await this.#runJob("live files", () => site.lostAt(site.node, Date.now()));
  }

  async #prepare(): Promise<void> {
    const { site } = this;
    const [first, second] = site.users;
    await site.start();
    for (let i = 0; i < COLD_FILES; i++) {
      await first.write(`cold-${i}`, randomBytes(COLD_FILE_BYTES));
      await first.punch(`cold-${i}`, PIECE_BYTES / this.#chance.pick([4, 8]));
    }
    await first.write("image", randomBytes(4 * MIB));
    const shared = randomBytes(SHARED_BYTES);
    for (const user of site.users) await user.write("shared", shared);
    await second.punch("shared", PIECE_BYTES / 8);
    second.storedBytes = 0;
    await site.settle(this.#chance.pick(["1h", "1h", "1h", "2s"]));
    await site.leaveFree(site.users.length * USER_ROUNDS * (PIECE_BYTES + OVERWRITE_BYTES) + MARGIN_BYTES);
  }

  #chooseJobs(): Record<string, Job> {
    const { site } = this;
    const [first, second] = site.users;
    const chances = site.users.map(() => new Chance(this.#chance.below(2 ** 31)));
    const oneIn = (count: number): boolean => this.#chance.below(count) === 0;
    // The costly jobs run with some seeds only. The node's own garbage collection always runs.
    const [rewrites, sweeps, moves, drills, backsUpTwice, pauses] = [2, 3, 3, 4, 4, 4].map(oneIn);
    return {
      "first user": () => this.#work(first, chances[0]),
      "second user": () => this.#work(second, chances[1]),
      // More than half of the file dies, so its mount compacts it unasked.
      holes: () => first.punch("image", (PIECE_BYTES * 9) / 16),
      compaction: () => this.#compact(),
      ...(sweeps && { sweep: async () => await site.kiseki("gc", ...(await site.connection())) }),
      snapshot: () => this.#takeSnapshot(second),
      [rewrites ? "rewrite" : "rotation"]: async () =>
        await site.kiseki("tenant", "rotate", "t", ...(rewrites ? ["--rewrite"] : []), ...(await site.connection())),
      backups: () => this.#backUpAndRestore(backsUpTwice),
      ...(moves && { move: () => site.copyChunks() }),
      ...(drills &&
        site.limit !== "disk" && { "metadata backup": () => Bun.sleep(START_SPREAD_MS).then(() => site.lostByMetadataBackup()) }),
      // It waits for a lease to expire.
      ...(IS_LONG && pauses && { "late write": () => this.#writeLate(first) }),
    };
  }

  /** A job that returns a list has found those files lost. */
  async #runJob(name: string, job: Job): Promise<void> {
    const fromMs = Date.now();
    try {
      const lost = await job();
      if (Array.isArray(lost) && lost.length > 0) this.findings.push(`${name}: lost ${lost.join(", ")}`);
    } catch (error) {
      this.findings.push(`${name}: ${error.message}`);
    }
    this.times.set(name, [fromMs - this.#startMs, Date.now() - this.#startMs]);
  }

  async #work(user: User, chance: Chance): Promise<void> {
    for (let round = 0; round < USER_ROUNDS; round++) {
      await user.write(`new-${round}`, randomBytes(PIECE_BYTES));
      await Bun.sleep(chance.below(START_SPREAD_MS / 2));
      await user.write(`new-${chance.below(round + 1)}`, randomBytes(OVERWRITE_BYTES), chance.below(PIECE_BYTES - OVERWRITE_BYTES));
    }
  }

  /** The command tells its user to repeat it for a file that another client is changing (COMPACT-4). */
  async #compact(): Promise<void> {
    await this.site.kiseki("compact", ...this.site.users.map(({ mount }) => mount.path)).catch((error) => {
      const reasons = error.message.match(/^kiseki: .*/gm) ?? [""];
      if (!reasons.every((reason) => reason.includes("another mount is writing"))) throw error;
    });
  }

  async #takeSnapshot(user: User): Promise<string[]> {
    const [{ path }, copy, sinceMs] = [user.mount, tempDirectory("snapshot-"), Date.now()];
    await this.site.kiseki("snapshot", "create", path, "s");
    await Bun.sleep(START_SPREAD_MS);
    await runOk("cp", ["-rT", "--sparse=always", join(path, ".kiseki/snapshots/s"), copy]);
    await this.site.kiseki("snapshot", "delete", path, "s");
    return user.lostIn(copy, sinceMs);
  }

  /** `isTwice`: a second backup is taken while the first is restored. */
  async #backUpAndRestore(isTwice: boolean): Promise<string[]> {
    const { site } = this;
    const backUp = async (): Promise<() => Promise<string[]>> => {
      const [sinceMs, dataDir] = [Date.now(), tempDirectory("restored-")];
      const [, name] = /backup (\S+Z)/.exec(await site.kiseki("backup", "--data-dir", site.node.dataDir, "--to", this.#backups));
      return async () => {
        await site.kiseki("restore", "--from", this.#backups, "--backup", name, "--data-dir", dataDir, "--ca", site.node.dataDir);
        await using restored = await TestNode.start({ dataDir });
        return await site.lostAt(restored, sinceMs);
      };
    };
    const restoreFirst = await backUp();
    return (await Promise.all([restoreFirst(), isTwice ? backUp().then((restore) => restore()) : []])).flat();
  }

  /** A paused mount has buffered a write to a file's first region. Another mount writes the second region, and compacts the first. */
  async #writeLate({ mount, namespace }: User): Promise<void> {
    await using paused = await this.site.mount(namespace);
    const path = join(mount.path, "late");
    const writer = new Dialog("python3", [join(import.meta.dir, "late_writer.py"), join(paused.path, "late"), String(paused.pid), path]);
    await writer.line();
    await eventually(() => this.site.kiseki("compact", path));
    paused.resume();
    writer.say("");
    const outcome = await writer.line();
    const stderr = await writer.end();
    if (outcome !== "applied") throw new Error(outcome ?? stderr);
    await paused.unmount();
  }

  /** No job has left anything behind: the tenant uses only what its users have stored. */
  async #checkUsage(): Promise<void> {
    const { site, times } = this;
    const [rewrite, compaction] = [times.get("rewrite"), times.get("compaction")];
    // A compaction cannot tell that two files will share a chunk again when both are re-encrypted (COMPACT-3).
    const unsharedBytes = rewrite !== undefined && rewrite[0] < compaction[1] && compaction[0] < rewrite[1] ? SHARED_BYTES : 0;
    const maxBytes = site.users.reduce((sum, { storedBytes }) => sum + storedBytes, RECORDS_BYTES + unsharedBytes);
    await eventually(() => this.#compact());
    // Garbage waits for the next metadata backup, unless its tenant needs the space (SPACE-16).
    if (site.limit !== "disk") await site.limitTenant(maxBytes);
    await eventually(async () => {
      const usedBytes = await site.usedBytes();
      if (usedBytes > maxBytes) throw new Error(`${usedBytes} bytes are used, and at most ${maxBytes} should be`);
    });
  }
}
