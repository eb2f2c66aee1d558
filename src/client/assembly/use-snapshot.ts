/** Tells the node that a client reads a snapshot, which `kiseki snapshot create --keep` then skips until the session ends. */
import type { NodeSession } from "./node-session.ts";

/** Never rejects: a snapshot that is gone fails the client's reads. */
export async function useSnapshot(session: Pick<NodeSession, "node" | "onConnected">, address: string): Promise<void> {
  const announce = (): Promise<unknown> => session.node.call("snapshotUse", { ns: address }).catch(() => undefined);
  // A reconnect may have started a new session.
  session.onConnected(() => void announce());
  if (session.node.connected) await announce();
}
