/**
 * Environment variables for libfabric. It reads those of all providers at its first call, so all are set whichever provider is used. Values
 * set by the user take precedence.
 */

/** A storage node starts transfers; a client's memory is their target. */
export type FabricRole = "initiator" | "target";

const ADVISED = {
  // Fall back to software matching when the hardware, which the machine's processes share, is exhausted.
  FI_CXI_RX_MATCH_MODE: "hybrid",
  // fi_cxi(7), for clients and servers: a stale key must not reach memory after its region is closed.
  FI_CXI_MR_MATCH_EVENTS: "1",
  FI_CXI_OPTIMIZED_MRS: "0",
  // Both kinds of process fork, and copy-on-write would detach registered pages from the adapter.
  CXI_FORK_SAFE: "1",
  CXI_FORK_SAFE_HP: "1",
  IBV_FORK_SAFE: "1",
};

/** A client's endpoint inserts no peer and starts no operation, however many chunk servers reach it. */
const CLIENT_UNIVERSE = 16;
/** libfabric's default for FI_UNIVERSE_SIZE. */
const DEFAULT_UNIVERSE = 1_024;
/** ofi_rxm sizes one completion queue by the expected peers: 128 sends and 128 receives each, or a shared receive queue of 4096. */
const ENTRIES_PER_PEER = 256;
const SHARED_ENTRIES = 4_096;

/** @param queueMax the largest completion queue of this machine's RDMA devices; null: there is none */
export function libfabricEnvironment(role: FabricRole, queueMax: () => number | null): Record<string, string> {
  const universe = role === "target" ? CLIENT_UNIVERSE : nodeUniverse(queueMax());
  return universe === null ? ADVISED : { ...ADVISED, FI_UNIVERSE_SIZE: String(universe) };
}

/**
 * The number of peers that a node's queue is sized for, or null for libfabric's default. It is lowered only for a device that can't hold
 * the queue (software RoCE), where fi_enable would return EINVAL.
 */
function nodeUniverse(queueMax: number | null): number | null {
  if (queueMax === null) return null;
  const peers = Math.max(1, Math.floor((queueMax - SHARED_ENTRIES) / ENTRIES_PER_PEER));
  return peers < DEFAULT_UNIVERSE ? peers : null;
}
