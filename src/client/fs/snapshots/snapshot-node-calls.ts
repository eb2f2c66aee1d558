/**
 * The node, as the cache of a snapshot sees it. The node grants no leases on a snapshot, and none is needed, because nothing changes. This
 * presents every response as leased for ever, so the cache needs no rules of its own for snapshots.
 */
import type { InodeBundle, RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import type { ClientRequestOp } from "#common/transport/rpc-client/node-client-options.ts";
import { FsError } from "../posix/errno.ts";
import type { NodeCalls, Outage } from "../shard/node-calls.ts";
import type { StagedTree } from "../shard/staged-tree.ts";

const NO_BODY = new Uint8Array();

type Leasers = { readonly [O in ClientRequestOp]?: (response: ResponseOf<O>) => void };

function lease(bundle: InodeBundle | null): void {
  if (bundle !== null) bundle.leased = true;
}

const LEASERS: Leasers = {
  inode: ({ inode }) => lease(inode),
  lookup: (response) => {
    response.parentLeased = true;
    lease(response.inode);
  },
  list: (response) => {
    response.dirLeased = true;
    for (const { inode } of response.entries) lease(inode);
  },
};

export class SnapshotNodeCalls implements NodeCalls {
  readonly leaseValidUntilMs = Number.POSITIVE_INFINITY;
  readonly #calls: NodeCalls;

  constructor(calls: NodeCalls) {
    this.#calls = calls;
  }

  async call<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<{ response: ResponseOf<O>; body: Uint8Array }> {
    if (op === "commit") throw new FsError("EROFS");
    if (op === "leaseRelease") return { response: {} as ResponseOf<O>, body: NO_BODY };
    const result = await this.#calls.call(op, request);
    LEASERS[op]?.(result.response);
    return result;
  }

  get connected(): boolean {
    return this.#calls.connected;
  }

  get outage(): Outage {
    return this.#calls.outage;
  }

  rejectResponse(what: string): void {
    this.#calls.rejectResponse?.(what);
  }

  staged(namespace: string): StagedTree | undefined {
    return this.#calls.staged?.(namespace);
  }
}
