/**
 * The owner's ledger of allowances. An allowance lets the chunk servers of one node store some bytes for one grant, or for the tenant's own
 * credentials, without asking for each chunk. The node reports those uploads when it renews or returns the allowance.
 *
 * Allowances are not used space. They come from at most half of the free space, and a request that needs their part waits until they are
 * recalled. So they cause no refusal, and `df` does not show them.
 */
import { MIB } from "#common/protocol/limits.ts";

/** An idle node reports its uploads after this time. A recall of a node that is live but unreachable takes as long. */
export const ALLOWANCE_VALID_MS = 20_000;
/** The extra time for the uploads in flight when an allowance expires, and for their report. */
const RETURN_MS = 5_000;
/** No allowance is given for this long after a recall, so that the request which needed the space gets it. */
const PAUSE_MS = 1_000;
const RECALL_RETRY_MS = 250;
const FREE_PART = 1 / 2;
/** The smallest allowance holds the largest chunk. With less, the owner takes the uploads itself. */
const ALLOWANCE_MIN_BYTES = 8 * MIB;
const ALLOWANCE_MAX_BYTES = 1_024 * MIB;
/** Stands for all serial numbers, which are hexadecimal. */
const ALL = "*";

/** Asks the holder to return the allowance. Resolves to whether it is certain to use it no more. */
export type RecallAllowance = () => Promise<boolean>;

interface Allowance {
  /** The grant's serial number, or empty for the tenant's own credentials. */
  readonly serial: string;
  readonly bytes: number;
  readonly recall: RecallAllowance;
  readonly ended: PromiseWithResolvers<void>;
  readonly expiry: ReturnType<typeof setTimeout>;
  isRecalled: boolean;
}

export class Allowances {
  /** The sum of all allowances. */
  bytes = 0;
  readonly #byId = new Map<number, Allowance>();
  readonly #bytesBySerial = new Map<string, number>();
  /** The number of recalls that are running or have just ended, by serial number or ALL. */
  readonly #recalls = new Map<string, number>();

  bytesOf(serial: string): number {
    return this.#bytesBySerial.get(serial) ?? 0;
  }

  /**
   * The size of a further allowance, or 0.
   * @param free the bytes that the tenant's limit and the grant's bound leave, not counting allowances
   * @param nodes the number of nodes that may ask
   */
  offer(serial: string, free: { readonly ofTenant: number; readonly ofGrant: number }, carriedBytes: number, nodes: number): number {
    if (this.#recalls.has(ALL) || this.#recalls.has(serial)) return 0;
    const spareBytes = Math.min(free.ofTenant * FREE_PART - this.bytes, free.ofGrant * FREE_PART - this.bytesOf(serial)) - carriedBytes;
    const bytes = Math.floor(Math.min(ALLOWANCE_MAX_BYTES, spareBytes / nodes));
    return bytes < ALLOWANCE_MIN_BYTES ? 0 : bytes;
  }

  /** Adds an allowance and returns its id, which is random because a holder may still return one of an earlier owner. */
  add(serial: string, bytes: number, recall: RecallAllowance): number {
    const id = 1 + Buffer.from(crypto.getRandomValues(new Uint8Array(6))).readUIntBE(0, 6);
    const expiry = setTimeout(() => this.end(id), ALLOWANCE_VALID_MS + RETURN_MS);
    expiry.unref();
    this.#byId.set(id, { serial, bytes, recall, ended: Promise.withResolvers(), expiry, isRecalled: false });
    this.bytes += bytes;
    addTo(this.#bytesBySerial, serial, bytes);
    return id;
  }

  end(id: number): void {
    const allowance = this.#byId.get(id);
    if (allowance === undefined) return;
    this.#byId.delete(id);
    this.bytes -= allowance.bytes;
    addTo(this.#bytesBySerial, allowance.serial, -allowance.bytes);
    clearTimeout(allowance.expiry);
    allowance.ended.resolve();
  }

  /** Resolves when the present allowances of the grant, or all, have ended. Their successors cover only uploads in flight. */
  async recall(serial = ALL): Promise<void> {
    const recalled = [...this.#byId].filter(([, allowance]) => serial === ALL || allowance.serial === serial);
    if (recalled.length === 0) return;
    addTo(this.#recalls, serial, 1);
    for (const [id, allowance] of recalled) if (!allowance.isRecalled) void this.#recallOne(id, allowance);
    await Promise.all(recalled.map(([, { ended }]) => ended.promise));
    setTimeout(() => addTo(this.#recalls, serial, -1), PAUSE_MS).unref();
  }

  async #recallOne(id: number, allowance: Allowance): Promise<void> {
    allowance.isRecalled = true;
    while (this.#byId.has(id)) {
      if (await allowance.recall()) this.end(id);
      else await Bun.sleep(RECALL_RETRY_MS);
    }
  }
}

/** Keeps no entry of 0. */
function addTo(sums: Map<string, number>, key: string, change: number): void {
  const sum = (sums.get(key) ?? 0) + change;
  if (sum === 0) sums.delete(key);
  else sums.set(key, sum);
}
