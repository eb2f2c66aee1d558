/** The life cycle and the state of a tenant's namespaces. */

import type { HandlerTable, Reply } from "#common/transport/rpc-server/frame-server.ts";
import { unlessCorrupt } from "#node/metadata/tables/errors.ts";
import { DONE } from "#node/replies.ts";
import type { ConnectionState } from "../connection-state.ts";
import { namespaceState } from "../handshake.ts";

type NamespaceOp =
  | "namespaceList"
  | "namespaceRename"
  | "namespaceCreate"
  | "namespaceDelete"
  | "namespaceRetire"
  | "namespaceRevive"
  | "namespaceRetired"
  | "namespaceState"
  | "statfs";

export function namespaceHandlers(connection: ConnectionState): Pick<HandlerTable, NamespaceOp> {
  const { services } = connection;
  return {
    namespaceList: () => ({ response: { names: connection.tenant.names(), renamed: connection.tenant.renamed } }),
    namespaceRename: async ({ renamed }) => {
      await services.rename(connection.tenant, renamed);
      return DONE;
    },
    namespaceCreate: async ({ name }) => {
      await connection.tenant.createNamespace(name);
      return DONE;
    },
    namespaceDelete: async ({ name, force }) => {
      services.reserve.releaseIfFull();
      await connection.tenant.deleteNamespace(name, force);
      services.authority.changed(connection.tenant.name);
      return DONE;
    },
    namespaceRetire: async ({ name, keepSeconds }) => {
      services.reserve.releaseIfFull();
      await connection.tenant.retireNamespace(name, keepSeconds);
      services.authority.changed(connection.tenant.name);
      return DONE;
    },
    namespaceRevive: async ({ name }) => {
      await connection.tenant.reviveNamespace(name);
      return DONE;
    },
    namespaceRetired: () => ({ response: { retired: connection.tenant.retired() } }),
    namespaceState: async ({ ns }) => ({
      response: { state: await namespaceState(services, connection.tenant, connection.tenant.namespace(ns), new Uint8Array(0)) },
    }),
    statfs: ({ ns }) => statfs(connection, ns),
  };
}

async function statfs(connection: ConnectionState, ns: string): Promise<Reply<"statfs">> {
  const tenant = connection.tenant;
  const { inodes } = await tenant.namespace(ns).shard.usage();
  // The account would take chunks without a size for free space.
  if (connection.services.limits.of(tenant.name).bytes !== undefined) await tenant.usage();
  const ofTenant = { ...(await tenant.space.left(connection.sessionId)), inodes, freeInodes: await tenant.space.freeInodes() };
  const live = tenant.find(ns);
  // The sums of a namespace's chunks may be on a bad page, which its readers do not need.
  const ofNamespace = live === undefined ? null : await unlessCorrupt(() => tenant.quotas.statfs(live, connection.sessionId, ofTenant));
  return { response: ofNamespace ?? ofTenant };
}
