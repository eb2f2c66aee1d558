/**
 * The proof that a chunk store is ours. The store's claim names the latest position (timeline.ts) of the metadata that uses it, and that metadata's home.
 *
 *     holder    the metadata contains the claim's position and has its home: it may delete chunks, and keeps the claim current
 *     guest     a restored or copied state: it serves, but deletes nothing and leaves the claim alone, until the operator gives it the store
 *     foreign   the metadata lacks the claim's position: it must not serve
 *
 * The claim is overwritten all the time, so it cannot decide between two copies that both take the store. Each change of the holder therefore
 * begins a term, with a record term-N that is created only once. Metadata may begin only the term after its own, and is foreign once another
 * has done so. Restored metadata belongs to the term in which it was restored.
 *
 * A claim is closed while its store is being filled, and after the chunks have moved on (recovery/move). All metadata is foreign to it.
 */

import { z } from "zod";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { discard, orFallback } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { positionSchema, type Timeline, timeOf } from "#node/datadir/timeline.ts";
import type { StoreRecords } from "./store-records.ts";
import { probeExclusiveCreate } from "./write-once.ts";

const CLAIM = "claim";
const closedSchema = z.object({ reason: z.string(), remedy: z.string(), reservation: z.uuid().optional() });
const claimSchema = z.object({
  position: positionSchema,
  home: z.string(),
  term: z.int().optional(),
  /** The store in which the claim was written. */
  store: z.object({ name: z.string(), inode: z.string().optional() }).optional(),
  closed: closedSchema.optional(),
});
const COPY_REMEDY =
  "return to the original and run kiseki move-chunks, or if it is lost, recover on this copy (kiseki serve --restored, kiseki cluster recover --force)";
type Claim = z.infer<typeof claimSchema>;
/** On a store without exclusive creation, a rival's record replaces ours within this time, unless its request is delayed. */
const RIVAL_MS = 5_000;

export type Standing =
  | { readonly kind: "holder" }
  | { readonly kind: "guest"; readonly problem: string }
  | { readonly kind: "foreign"; readonly reason: string; readonly remedy?: string };

/** The store's claim, or null if there is none. A term's record has the same form. @throws NodeError, and the system's errors */
export async function readClaim(records: StoreRecords, name = CLAIM): Promise<Claim | "corrupt" | null> {
  const bytes = await records.get(name);
  return orFallback("corrupt", () => (bytes === null ? null : parseJson(bytes, claimSchema)));
}

/** No metadata contains the position, so earlier releases refuse the store too. @throws NodeError, and the system's errors */
export async function closeClaim(records: StoreRecords, home: string, closed: z.infer<typeof closedSchema>): Promise<void> {
  const position = { writer: "_closed", run: "", count: Number.MAX_SAFE_INTEGER, atMs: Date.now() };
  await records.put(CLAIM, Buffer.from(`${JSON.stringify({ position, home, closed })}\n`));
}

export function guestProblem(store: string): string {
  return `nothing is deleted or backed up: this metadata was restored or copied, and ${store} may belong to the original; if the original is permanently gone, run: kiseki gc --data-dir DIR --take-store`;
}

function unclaimedProblem(store: string): string {
  return `nothing is deleted or backed up: ${store} has lost its claim, and may be another store; if it has the chunks, run: kiseki gc --data-dir DIR --take-store`;
}

export function termName(term: number): string {
  return `term-${term}`;
}

/** Calls throw the errors of the store and of etcd. */
export class StoreClaim {
  readonly records: StoreRecords;
  readonly timeline: Timeline;
  /** Whether the store has the last position that this process has added. */
  isCurrent = false;

  constructor(records: StoreRecords, timeline: Timeline) {
    this.records = records;
    this.timeline = timeline;
  }

  async standing(): Promise<Standing> {
    const { records, timeline } = this;
    const guest = { kind: "guest", problem: guestProblem(records.name) } as const;
    // Before the claim, which exists before any node records a term.
    const recorded = await timeline.term();
    const term = await this.#ownTerm(recorded ?? 0);
    if (term === null)
      return {
        kind: "foreign",
        reason: `${records.name} is in use by newer or other metadata than ${timeline.name} has (another copy has taken the store)`,
      };
    // A take was interrupted after it had begun the term.
    if (term > (recorded ?? 0)) await timeline.setTerm(term);
    if (await timeline.isGuest()) return guest;
    const claim = await readClaim(records);
    if (claim === "corrupt") return guest;
    if (claim === null) {
      this.isCurrent = false;
      return recorded === null ? { kind: "holder" } : { kind: "guest", problem: unclaimedProblem(records.name) };
    }
    if (claim.closed !== undefined)
      return { kind: "foreign", reason: `${records.name} ${claim.closed.reason}`, remedy: claim.closed.remedy };
    // A former holder's write has arrived late.
    if ((claim.term ?? term) < term) {
      this.isCurrent = false;
      return (await this.#hasBegun(term)) ? { kind: "holder" } : guest;
    }
    if (await timeline.contains(claim.position)) {
      if (claim.home !== (await timeline.home())) return guest;
      if (!(await this.#isCopied(claim))) return { kind: "holder" };
      return { kind: "foreign", reason: `${records.name} is a copy of ${claim.store?.name}, and may lack chunks`, remedy: COPY_REMEDY };
    }
    const reason = `${records.name} is in use by newer or other metadata than ${timeline.name} has (last change: ${timeOf(claim.position)})`;
    return { kind: "foreign", reason };
  }

  async #isCopied({ store }: Claim): Promise<boolean> {
    const { records } = this;
    if (store === undefined || store.name.replace(/\/$/, "") === records.name.replace(/\/$/, "")) return false;
    return store.inode === undefined || store.inode !== (await records.inode?.());
  }

  async #latestTerm(known: number): Promise<number> {
    let term = known;
    while (await this.records.has(termName(term + 1))) term++;
    return term;
  }

  /** The store's term, if the metadata has recorded or begun it. Otherwise null. */
  async #ownTerm(recorded: number): Promise<number | null> {
    const term = await this.#latestTerm(recorded);
    return term === recorded || (await this.#hasBegun(term)) ? term : null;
  }

  async #hasBegun(term: number): Promise<boolean> {
    const first = await readClaim(this.records, termName(term));
    if (first === null || first === "corrupt") return false;
    return first.home === (await this.timeline.home()) && (await this.timeline.contains(first.position));
  }

  /** Assigns metadata that was restored or imported just now to the store's present term. */
  async joinTerm(): Promise<void> {
    const term = await this.#latestTerm(0);
    if (term > 0 || (await readClaim(this.records)) !== null) await this.timeline.setTerm(term);
  }

  /**
   * The standing of metadata that is about to be served. `isEmpty`: it has never been used. `isRestored`: the operator says that it was
   * rolled back, so it becomes a guest unless it is provably the holder.
   */
  async admit({ isEmpty, isRestored }: { isEmpty: boolean; isRestored: boolean }): Promise<Standing> {
    const { records, timeline } = this;
    if (isRestored && (await timeline.term()) === null) await this.joinTerm();
    // In this order: a node that starts concurrently writes its claim before any chunk.
    const isUnproven = (isEmpty || isRestored) && (await records.wasUsedUnclaimed()) && (await readClaim(records)) === null;
    const standing: Standing = isUnproven
      ? { kind: "foreign", reason: `${records.name} is in use by other metadata than ${timeline.name} has` }
      : await this.standing();
    if (!isRestored || standing.kind === "holder") return standing;
    await timeline.setGuest(true);
    return await this.standing();
  }

  async advance(): Promise<void> {
    await this.timeline.advance();
    this.isCurrent = false;
  }

  /** Writes the latest position into the claim. The holder calls it right after `standing`. */
  async publish(): Promise<void> {
    const { timeline } = this;
    const position = timeline.latest;
    if (position === null || this.isCurrent) return;
    const term = await timeline.term();
    await this.records.put(CLAIM, await this.#format(term ?? 0));
    if (term === null) await timeline.setTerm(0);
    this.isCurrent = timeline.latest === position;
  }

  async #format(term: number): Promise<Uint8Array> {
    const store = { name: this.records.name, inode: await this.records.inode?.() };
    return Buffer.from(`${JSON.stringify({ position: this.timeline.latest, home: await this.timeline.home(), term, store })}\n`);
  }

  /** Becomes the holder of a store that was just filled for this metadata. A restore counts the terms there, so each gets its record. */
  async establish(): Promise<void> {
    await this.advance();
    const own = (await this.timeline.term()) ?? 0;
    for (let term = 1; term <= own; term++) await this.records.create(termName(term), await this.#format(term));
    await this.publish();
  }

  /** Becomes the holder. Nodes of the previous holder and of other copies stop at their next check. @throws NodeError if one was first */
  async take(): Promise<void> {
    const { timeline } = this;
    await this.advance();
    const own = await this.#ownTerm((await timeline.term()) ?? 0);
    if (own === null || !(await this.#begin(own + 1)))
      throw new NodeError(
        "bad_request",
        `another copy of this metadata has taken ${this.records.name}; use that copy, or if it is permanently gone, restore this one again (kiseki serve --restored, kiseki cluster recover)`,
      );
    await timeline.setTerm(own + 1);
    await this.publish();
    if (await timeline.isGuest()) await timeline.setGuest(false);
  }

  /** Begins a term, or returns false if another copy has begun it. */
  async #begin(term: number): Promise<boolean> {
    const { records } = this;
    const isExclusive = await this.#hasExclusiveCreate();
    if (!(await records.has(termName(term)))) await records.create(termName(term), await this.#format(term));
    if (!isExclusive) await Bun.sleep(RIVAL_MS);
    return await this.#hasBegun(term);
  }

  #hasExclusiveCreate(): Promise<boolean> {
    const { records } = this;
    const create = async (name: string, content: Uint8Array): Promise<boolean> => {
      await records.create(`probe-${name}`, content);
      return Bun.deepEquals([...((await records.get(`probe-${name}`)) ?? [])], [...content]);
    };
    // Nothing depends on the deletion, which the store may refuse.
    return probeExclusiveCreate(create, (name) => records.delete(`probe-${name}`).catch(discard));
  }
}
