/** Operations on the session itself, and discovery of the cluster. */
import { NodeError } from "#common/protocol/errors.ts";
import { DISCOVER_TTL_MS } from "#common/protocol/limits.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import { DONE } from "#node/replies.ts";
import type { ConnectionState } from "../connection-state.ts";

type SessionOp = "introduce" | "ping" | "bye" | "discover" | "chunkServers" | "nodeTime" | "sessionRenew";

export function sessionHandlers(connection: ConnectionState): Pick<HandlerTable, SessionOp> {
  const { services } = connection;
  let isIntroduced = false;
  return {
    introduce: ({ kind, host, namespaces }) => {
      // Each introduction writes a log line.
      if (isIntroduced) throw new NodeError("bad_request", "introduce was already sent on this connection");
      isIntroduced = true;
      services.introduced(connection.session, { kind, host, namespaces });
      return DONE;
    },
    ping: () => DONE,
    nodeTime: () => ({ response: { nowMs: Date.now() } }),
    sessionRenew: async (request) => {
      const access = connection.greeted?.access ?? null;
      if (access === null) throw new NodeError("bad_request", "only a grant can succeed another grant");
      await services.grants.renew(access, request);
      return DONE;
    },
    bye: async () => {
      services.traffic.noteEnd(connection.session);
      await services.sessions.end(connection.session);
      return DONE;
    },
    chunkServers: () => ({ response: { servers: services.member.nodes.chunkServers } }),
    discover: () => {
      const { member, cluster } = services;
      const members = member.nodes.members(connection.tenant.name);
      return { response: { fabrics: [...(services.rdma()?.offers ?? [])], cluster, members, ttlMs: DISCOVER_TTL_MS } };
    },
  };
}
