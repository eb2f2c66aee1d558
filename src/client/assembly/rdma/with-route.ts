import type { FabricCandidate } from "#client/transfer/fabric-candidates.ts";
import { RdmaPath } from "#client/transfer/rdma-path.ts";
import { ThreadFabric } from "#client/transfer/thread-fabric.ts";
import { findEventLoopFd } from "#common/process/system/event-loop-fd.ts";
import type { FabricOptions } from "#common/protocol/fabric/options.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Opens a path of its own over one route, for as long as `use` runs. @throws Error with the reason if the route does not work */
export async function withRoute<T>(
  client: NodeClient,
  candidate: FabricCandidate,
  options: FabricOptions,
  use: (path: RdmaPath) => T | Promise<T>,
): Promise<T> {
  const settings = { providers: [], isNamed: true, source: null, options, probed: null, failed: [], slots: 1, worker: 0 };
  const fabric = new ThreadFabric(settings, findEventLoopFd(), () => undefined);
  const path = new RdmaPath(client, fabric);
  try {
    const problem = await path.tryRoute(candidate);
    if (problem !== null) throw new Error(problem);
    return await use(path);
  } finally {
    path.close();
    await fabric.close();
  }
}
