/** Some of the cluster's keys, read once: for commands, which keep no ClusterState. */
import type { EtcdClient } from "../etcd/client.ts";
import type { KeyKind } from "../layout/key-layout.ts";
import type { ClusterState } from "./cluster-state.ts";

export type KnownKeys = Pick<ClusterState, "text" | "modRevision" | "below">;

/** The values of the keys that begin with `start`, by the rest of their keys. @throws GrpcError */
export async function readTexts(etcd: Pick<EtcdClient, "list">, start: string): Promise<Map<string, string>> {
  const { values } = await etcd.list(start);
  return new Map(values.map(({ key, value }) => [key.slice(start.length), Buffer.from(value).toString()]));
}

/**
 * The keys that begin with one of `starts`, read in that order. A kind stands for all of its keys.
 * `revision` is that of the first read. @throws GrpcError
 */
export async function readKeys(
  etcd: Pick<EtcdClient, "list">,
  prefix: string,
  starts: readonly (string | Pick<KeyKind, "below">)[],
): Promise<{ state: KnownKeys; revision: number }> {
  const known = new Map<string, { text: string; modRevision: number }>();
  let revision = 0;
  for (const start of starts) {
    const listed = await etcd.list(prefix + (typeof start === "string" ? start : start.below()));
    revision ||= listed.revision;
    for (const { key, value, modRevision } of listed.values)
      known.set(key.slice(prefix.length), { text: Buffer.from(value).toString(), modRevision });
  }
  const state: KnownKeys = {
    text: (key) => known.get(key)?.text ?? null,
    modRevision: (key) => known.get(key)?.modRevision ?? 0,
    *below(start) {
      for (const [key, { text }] of known) if (key.startsWith(start)) yield [key.slice(start.length), text];
    },
  };
  return { state, revision };
}
