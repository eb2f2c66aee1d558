/** Adapts the node connection's state for client/fuse/loop/waiting-calls.ts. */

import type { Client } from "#client/assembly/open-client.ts";
import { toFsError } from "#client/fs/shard/node-calls.ts";
import type { NodeState } from "#client/fuse/loop/waiting-calls.ts";

export function nodeStateOf({ node, lifecycle: { wait } }: Pick<Client, "node" | "lifecycle">): NodeState {
  return {
    get isAway() {
      return wait.isAway;
    },
    get isSilent() {
      return wait.isSilent;
    },
    hasTimedOut: (ageMs) => wait.hasTimedOut(ageMs),
    responded: async () => {
      try {
        await node.call("ping", {});
      } catch (error) {
        throw toFsError(error, "waiting for the storage node");
      }
    },
  };
}
