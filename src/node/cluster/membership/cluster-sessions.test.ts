import { expect, test } from "bun:test";
import { formatSessionState, parseSessionState } from "#node/datadir/session-state.ts";
import type { TenantLog } from "../replication/tenant-log.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { ClusterSessions } from "./cluster-sessions.ts";

test("[SHARE-9] a session's state follows its tenant from owner to owner, along with its namespaces", () => {
  const etcd = new Map<string, string>();
  const state = {
    text: (key: string) => etcd.get(key) ?? null,
    below: (prefix: string) => [...etcd].map(([key, text]) => [key.slice(prefix.length), text]),
  } as unknown as ClusterState;
  const log = { push: ({ put, value }: { put: string; value: string }) => etcd.set(put, value) } as unknown as TenantLog;
  const [a, b] = [new ClusterSessions(state, () => log), new ClusterSessions(state, () => log)];
  const id = new Uint8Array(16).fill(1);
  const stateAt = (owner: ClusterSessions) => {
    expect(owner.sessions()).toEqual([{ session: id, tenant: "t" }]);
    return parseSessionState(owner.sessionState(id));
  };
  const dormant = { phase: "dormant", heardAtMs: 2_000, putAtMs: 1_000, marks: new Set(["kept"]) } as const;
  a.addSession(id, "t", formatSessionState({ ...dormant, marks: new Set(["first"]) }));
  expect(stateAt(b).marks).toEqual(new Set(["first"]));
  a.addSessionNamespace(id, "default");
  a.setSessionState(id, formatSessionState(dormant));
  expect(stateAt(b)).toEqual(dormant);
  const active = { ...dormant, phase: "active", heardAtMs: null } as const;
  b.setSessionState(id, formatSessionState(active));
  b.addBuffering(id);
  expect(stateAt(a)).toEqual(active);
  expect([a.namespacesOfSession(id), a.isBuffering(id)]).toEqual([["default"], true]);
});
