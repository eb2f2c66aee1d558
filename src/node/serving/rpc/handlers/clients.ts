/** Lists the clients, their load, and whom they wait for. */

import { NodeError } from "#common/protocol/errors.ts";
import { CLIENTS_LISTED_MAX } from "#common/protocol/limits.ts";
import { LISTED_WAITS_MAX } from "#common/protocol/messages/clients.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import type { ConnectionState } from "../connection-state.ts";

export function clientHandlers(
  connection: ConnectionState,
): Pick<HandlerTable, "clientList" | "trafficGather" | "clientPage" | "waitCauses"> {
  const { services } = connection;
  const requireOperator = (): void => {
    if (!connection.isOperator) throw new NodeError("not_authorized", "only the holder of the CA can list the clients of all tenants");
  };
  return {
    clientList: async ({ all }) => {
      if (all) requireOperator();
      await services.clients.gather();
      const clients = services.sessions.describe(all ? null : connection.tenant.name);
      return { response: { clients: clients.slice(0, CLIENTS_LISTED_MAX), total: clients.length } };
    },
    waitCauses: ({ namespaces }) => {
      const { session, tenant } = connection;
      const locks = tenant.locks
        .waitsOf(session)
        .map(({ holderId, ...file }) => ({ ...file, holder: services.sessions.find(holderId)?.identity ?? null }));
      const recalls = services.sessions.all.flatMap((other) => {
        const late = other.tenant === tenant.name && other !== session ? other.lateRecall(namespaces) : null;
        return late === null ? [] : { ns: late.namespace, ino: late.ino ?? 0, holder: other.identity };
      });
      return { response: { locks, recalls: recalls.slice(0, LISTED_WAITS_MAX) } };
    },
    trafficGather: async () => ({ response: await services.clients.gather() }),
    clientPage: async (request) => {
      if (!request.all) return { response: services.clients.pageOf(connection.tenant.name, request.after) };
      requireOperator();
      return { response: await services.clients.page(request) };
    },
  };
}
