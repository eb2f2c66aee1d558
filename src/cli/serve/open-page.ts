/** `kiseki serve --http`: starts the node's dashboard. */
import { resolve } from "node:path";
import { parseHttpAddress } from "#common/config/mount-config.ts";
import { pageFailure } from "#common/dashboard/page-failure.ts";
import { type PageServer, servePage } from "#common/dashboard/serve-page.ts";
import type { Logger } from "#common/log.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { usageError } from "#common/process/failure.ts";
import type { Address } from "#common/protocol/address.ts";
import { nodeCounters, nodePage } from "#node/monitoring/node-page.ts";
import type { StorageNode } from "#node/storage-node.ts";
import type { ServeOptions } from "./options.ts";

/** The dashboard's address, or null if --http is not given. @throws CommandError */
export function pageAddress({ http }: ServeOptions): Address | null {
  if (http === undefined) return null;
  const address = parseHttpAddress(http);
  if (address === null) throw usageError(`--http ${http}: expected [HOST:]PORT, such as 9401`);
  return address;
}

/** Stops the node if the dashboard cannot start. @throws CommandError */
export async function openPage(address: Address, options: ServeOptions, node: StorageNode, logger: Logger): Promise<PageServer> {
  const pathOf = (file: string | undefined): string | null => (file === undefined ? null : resolve(file));
  try {
    const { ca } = readCluster(node.storage.directory.pki);
    return servePage(
      { ...address, tokenFile: pathOf(options.httpTokenFile), certificateFile: pathOf(options.httpCertificate) },
      {
        // Loaded on first use, because most nodes are never scraped.
        metrics: async () => (await import("#node/monitoring/node-metrics.ts")).nodeMetrics(node.view),
        data: () => nodePage(node.view),
        counters: () => nodeCounters(node.view),
        presentCa: () => ca.cert,
        isRevoked: (serial) => node.isRevoked(serial),
        onError: (error) => logger.error({ err: error }, "a dashboard request failed"),
      },
    );
  } catch (error) {
    await node.stop();
    throw pageFailure("--http", address, error);
  }
}
