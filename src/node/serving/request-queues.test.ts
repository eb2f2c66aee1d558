import { expect, test } from "bun:test";
import { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { requestQueues } from "./request-queues.ts";

const tenant = new FairScheduler().tenantQueue("t");
const [own, other] = [tenant.namespaces.add("own"), tenant.namespaces.add("other")];

test("[NODE-13] a grant's requests count for its namespace, whatever they name", () => {
  for (const ns of ["own", "own@1", "own@2", "other", "other@1", "invented"])
    expect(requestQueues(tenant, {}, { namespaces: [{ ns: "own" }] }).queueOf("sync", { ns })).toBe(own);
  expect(tenant.namespaces.find("invented")).toBeUndefined();
});

test("[NODE-13] chunks and invented names count for the session's last namespace, and heartbeats for none", () => {
  const session = {};
  const [meta, data] = [requestQueues(tenant, session), requestQueues(tenant, session)];
  expect(meta.queueOf("sync", { ns: "invented" })).toBe(tenant.namespaces.common);
  expect(meta.queueOf("sync", { ns: "own" })).toBe(own);
  expect(meta.queueOf("sync", { ns: "other@7" })).toBe(other);
  expect(meta.queueOf("ping", {})).toBe(tenant.namespaces.common);
  expect(meta.queueOf("sync", { ns: "invented" })).toBe(other);
  expect(data.queueOf("chunkPut", { id: new Uint8Array(32) })).toBe(other);
});
