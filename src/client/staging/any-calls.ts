/** The request interface that both the node connection and the staged view in front of it implement. */
import type { NodeCalls } from "#client/fs/shard/node-calls.ts";

export type AnyCalls = Omit<NodeCalls, "outage">;
