/** Opens a client's key ring, and keeps it up to date. */

import type { Credentials } from "#client/crypto/credentials.ts";
import { KeyRing, type WrappedKey, wipeMaterial } from "#client/crypto/key-ring.ts";
import type { TransferPool } from "#client/transfer/transfer-pool.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { ClientJob } from "./client-job.ts";
import { fetchKeys } from "./keys/fetch-keys.ts";
import { KeyEpochs } from "./keys/key-epochs.ts";
import { LateChunkKeys } from "./keys/late-chunk-keys.ts";
import type { PoolKeys } from "./keys/pool-keys.ts";
import type { NodeSession } from "./node-session.ts";

export interface OpenedKeys {
  readonly keys: KeyRing;
  /** The node's connection count when the keys were fetched. null: they are those of the previous process. */
  readonly fetchedOn: number | null;
}

/** Overwrites the KEK, which is no longer needed once it has unwrapped the data keys. @throws TransportError, NodeError, IntegrityError */
export async function openKeys(job: ClientJob, node: NodeClient, poolKeys: PoolKeys | null): Promise<OpenedKeys> {
  const { credentials } = job;
  const material = job.former?.takeKeys() ?? null;
  const fetchedOn = material === null ? node.connections : null;
  const keys = material === null ? await unwrapKeys(node, credentials, poolKeys) : KeyRing.restore(material, credentials.grant);
  keepKeys(job, keys);
  credentials.kek.fill(0);
  return { keys, fetchedOn };
}

/** Unwraps the tenant's keys from the node, or from the pool if the node is unreachable. */
async function unwrapKeys(node: NodeClient, { kek, grant }: Credentials, poolKeys: PoolKeys | null): Promise<KeyRing> {
  const stored = node.connected || poolKeys === null ? null : poolKeys.dataKeys();
  if (stored === null && poolKeys !== null && node.connections === 0)
    throw new CommandError(
      ExitStatus.unreachable,
      `cache pool ${poolKeys.pool.id}: its process was refused by a node or has died, so adopting it needs a storage node`,
    );
  const keys = stored ?? (await fetchKeys(node, kek));
  if (stored === null) await poolKeys?.keepDataKeys(keys);
  return KeyRing.open(kek, keys, grant);
}

/** Saves the keys for a restart after a crash. */
function keepKeys({ supervised }: ClientJob, keys: KeyRing): void {
  if (supervised == null) return;
  const material = keys.exportFull();
  supervised.writeKeys(material);
  wipeMaterial(material);
}

export interface FollowedKeys {
  readonly lateKeys: LateChunkKeys;
  /** Adds the new keys of the node's list. */
  readonly updateKeys: (wrapped: readonly WrappedKey[]) => void;
}

/** Loads the keys of the epochs that other clients start, into the ring, the workers and the pool. */
export function followKeys(
  job: ClientJob,
  session: NodeSession,
  { keys, fetchedOn }: OpenedKeys,
  { transfer, poolKeys }: { transfer: TransferPool; poolKeys: PoolKeys | null },
): FollowedKeys {
  const { log } = job;
  const { node } = session;
  const lateKeys = new LateChunkKeys(session.link, keys, log);
  const onNew = (): void => {
    keepKeys(job, keys);
    void lateKeys.store();
  };
  const epochs = new KeyEpochs({ node, keys, transfer, poolKeys, onNew, log });
  session.useKeyGate({
    newestEpoch: () => keys.newestEpoch,
    beforeCommit: () => lateKeys.beforeCommit(epochs),
    beforeResponse: (op, response) => epochs.before(op, response),
  });
  session.onConnected(() => epochs.reconnected());
  if (node.connections !== fetchedOn) epochs.reconnected();
  const updateKeys = (wrapped: readonly WrappedKey[]): void => {
    epochs.restore(wrapped);
    void lateKeys.store();
  };
  return { lateKeys, updateKeys };
}
