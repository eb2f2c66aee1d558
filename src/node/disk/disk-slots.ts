/**
 * Limits the operations in flight on a resource that tenants share: a disk, an object store, or a fabric's buffers. Each tenant has a share
 * of the slots. It may borrow further ones, except for one share that stays free for a newcomer. A free slot goes to the waiting tenant
 * that uses the fewest, so borrowing ends when another tenant waits.
 */

/** Limits on the bytes of the operations in flight. */
export interface ByteLimits {
  readonly max: number;
  /** No slot is lent beyond this. */
  readonly lentMax: number;
}

const ANY_BYTES: ByteLimits = { max: Number.POSITIVE_INFINITY, lentMax: Number.POSITIVE_INFINITY };

export class DiskSlots {
  readonly #max: number;
  readonly #share: number;
  readonly #byteLimits: ByteLimits;
  #used = 0;
  #bytes = 0;
  /** Waiting tenants, the longest waiting first. */
  readonly #waiting = new Set<TenantSlots>();

  constructor(max: number, share: number, byteLimits = ANY_BYTES) {
    this.#max = max;
    this.#share = share;
    this.#byteLimits = byteLimits;
  }

  get used(): number {
    return this.#used;
  }

  /** Creates a tenant's slots. `mayBorrow` is a further condition for exceeding the share. */
  tenant(mayBorrow: () => boolean = () => true): TenantSlots {
    return new TenantSlots(this, mayBorrow);
  }

  #fits(tenant: TenantSlots, bytes: number): boolean {
    const { max, lentMax } = this.#byteLimits;
    if (tenant.used < this.#share) return this.#used === 0 || (this.#used < this.#max && this.#bytes + bytes <= max);
    return this.#used < this.#max - this.#share && this.#bytes + bytes <= lentMax && tenant.mayBorrow();
  }

  #take(tenant: TenantSlots, bytes: number): void {
    this.#used++;
    this.#bytes += bytes;
    tenant.used++;
  }

  /** Takes a slot for TenantSlots. Returns null if that needed no wait. */
  begin(tenant: TenantSlots, bytes: number): Promise<void> | null {
    if (this.#waiting.size === 0 && this.#fits(tenant, bytes)) {
      this.#take(tenant, bytes);
      return null;
    }
    return new Promise((resume) => {
      tenant.queue.push({ bytes, resume });
      this.#waiting.add(tenant);
      this.#serveWaiting();
    });
  }

  /** Releases a slot for TenantSlots. */
  end(tenant: TenantSlots, bytes: number): void {
    this.#used--;
    this.#bytes -= bytes;
    tenant.used--;
    this.#serveWaiting();
  }

  /** Stops at the first operation that does not fit, so that small ones cannot starve it. */
  #serveWaiting(): void {
    for (;;) {
      let next: TenantSlots | undefined;
      for (const tenant of this.#waiting) if (next === undefined || tenant.used < next.used) next = tenant;
      const first = next?.queue[0];
      if (next === undefined || first === undefined || !this.#fits(next, first.bytes)) return;
      next.queue.shift();
      this.#waiting.delete(next);
      if (next.queue.length > 0) this.#waiting.add(next);
      this.#take(next, first.bytes);
      first.resume();
    }
  }
}

/** One tenant's use of the slots. */
export class TenantSlots {
  readonly #slots: DiskSlots;
  readonly mayBorrow: () => boolean;
  readonly queue: { readonly bytes: number; readonly resume: () => void }[] = [];
  used = 0;

  constructor(slots: DiskSlots, mayBorrow: () => boolean) {
    this.#slots = slots;
    this.mayBorrow = mayBorrow;
  }

  /** Does `work`, which moves at most `bytes`, when there is a slot for it. */
  async use<T>(work: () => Promise<T>, bytes = 0): Promise<T> {
    const waiting = this.#slots.begin(this, bytes);
    if (waiting !== null) await waiting;
    try {
      return await work();
    } finally {
      this.#slots.end(this, bytes);
    }
  }
}
