/** Starts a client's chunk workers, and the memory that they share with L1. */
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { type KeyRing, wipeMaterial } from "#client/crypto/key-ring.ts";
import { ReceiptBatches } from "#client/transfer/receipt-batches.ts";
import { ServerList } from "#client/transfer/server-list.ts";
import { defaultWorkerCount, TransferPool } from "#client/transfer/transfer-pool.ts";
import type { ClientJob } from "./client-job.ts";
import type { NodeSession } from "./node-session.ts";
import { chooseFabric } from "./rdma/choose-fabric.ts";

export interface OpenedTransfer {
  readonly arena: BlockArena;
  readonly transfer: TransferPool;
  readonly receipts: ReceiptBatches;
}

/** `hasNode`: the first connection has succeeded. `opened` receives what must be closed. */
export async function openTransfer(
  { config, log, usedBytes = 0, smallInFlightMax }: ClientJob,
  session: NodeSession,
  { keys, hasNode }: { keys: KeyRing; hasNode: boolean },
  opened: AsyncDisposableStack,
): Promise<OpenedTransfer> {
  const { node, link } = session;
  const arena = new BlockArena(Math.max(ARENA_MIN_BYTES, config.cacheL1MaxBytes - usedBytes));
  const rdma = await chooseFabric(hasNode ? node : null, config, log, session.isAfterCrash);
  const exported = keys.export();
  const receipts = new ReceiptBatches(node);
  const transfer = new TransferPool({
    arena: arena.memory,
    lend: (bytes) => arena.lend(bytes),
    workers: config.transferWorkers ?? defaultWorkerCount(),
    smallInFlightMax,
    node: { ...link, knownStore: node.knownStore, rdma },
    keys: exported,
    present: (id, receipt, timeoutMs) => receipts.present({ id, receipt }, timeoutMs),
    log: (message, level) => log[level ?? "warn"]({}, message),
  });
  wipeMaterial(exported);
  const servers = new ServerList(node, transfer, link.addrs);
  session.subscribe({ onState: () => servers.changed(), onMembers: () => servers.changed() });
  opened.defer(() => servers.stop());
  await Promise.all([transfer.start(), servers.start()]);
  opened.defer(() => transfer.close());
  session.renewal.onRenewed((tls) => transfer.useIdentity(tls));
  return { arena, transfer, receipts };
}
