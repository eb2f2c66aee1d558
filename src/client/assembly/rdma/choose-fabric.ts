/**
 * Decides which fabrics the chunk Workers may use, and probes the node's offers before they start. Each of their paths asks its server for
 * its offers again, so a fabric that is missing now can still be used later.
 */

import { type FabricCandidate, type FabricChoice, type FabricPair, offeredPairs } from "#client/transfer/fabric-candidates.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { hasDevices } from "#common/process/system/kernel-devices.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { FabricOptions } from "#common/protocol/fabric/options.ts";
import { type FabricProvider, providersOf } from "#common/protocol/fabric/providers.ts";
import { FabricLibraries } from "#common/transport/rdma/fabric-libraries.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { withRoute } from "./with-route.ts";

export type FabricWish = Pick<ClientConfig, "transport" | "fabricInterface" | "fabricOptions">;

interface Findings {
  /** The providers that are left for the Workers. */
  providers: FabricProvider[];
  probed: string | null;
  readonly failed: FabricCandidate[];
  readonly reasons: string[];
}

/**
 * Chooses the fabrics for the Workers. null: only TLS is used, because that was asked for or this machine has no device.
 * @param client null: no node is reachable, so nothing is probed
 * @param isRestart applications are using the mount, so it continues over TLS whatever was named
 * @throws NodeError "fabric" if fabrics were named and none works
 */
export async function chooseFabric(
  client: NodeClient | null,
  wish: FabricWish,
  log: Logger,
  isRestart: boolean,
): Promise<FabricChoice | null> {
  const { transport, fabricInterface: source, fabricOptions: options } = wish;
  const found: Findings = { providers: providersOf(transport, hasDevices), probed: null, failed: [], reasons: [] };
  if (found.providers.length === 0) return null;
  const isNamed = transport !== "auto";
  const isRequired = isNamed && !isRestart;
  const libraries = new FabricLibraries("target", options);
  try {
    if (client !== null) await probeAll(client, wish, libraries, found);
  } catch (error) {
    if (isRequired) throw error;
    log.warn({ err: error }, "cannot probe the fabrics: file data uses TLS");
  }
  const { providers, probed, failed, reasons } = found;
  if (probed === null && reasons.length > 0) {
    if (isRequired) throw new NodeError("fabric", `no fabric can be used: ${reasons.join("; ")}`);
    log.info({ reasons }, "no fabric can be used: file data uses TLS");
  }
  for (const provider of providers) libraries.preload(provider);
  return { providers: providers.map(({ name }) => name), isNamed, source, options, probed, failed };
}

async function probeAll(client: NodeClient, wish: FabricWish, libraries: FabricLibraries, found: Findings): Promise<void> {
  const { fabrics } = (await client.call("discover", {})).response;
  for (const [order, provider] of found.providers.entries()) {
    if (!found.providers.includes(provider)) continue;
    const pairs = offeredPairs(libraries, provider.name, order, wish.fabricInterface, fabrics, found.reasons);
    const working = await probePairs(client, pairs, wish.fabricOptions, found);
    found.probed ??= working;
    // Skip other providers for adapters that already work: loading libfabric is expensive.
    if (working !== null && wish.transport === "auto")
      found.providers = found.providers.filter((other) => other === provider || other.devices !== provider.devices);
    const usedJobVni = provider.name === "cxi" && wish.fabricOptions.authKey === null && process.env.SLINGSHOT_VNIS !== undefined;
    if (working === null && pairs.length > 0 && usedJobVni)
      found.reasons.push(`cxi used the job's VNI (SLINGSHOT_VNIS): set -o fabric_auth_key=SERVICE:VNI to the storage node's VNI`);
  }
}

/** Probes each local port until one of the node's responds. Returns the provider if any does. */
async function probePairs(
  client: NodeClient,
  pairs: readonly FabricPair[],
  options: FabricOptions,
  found: Findings,
): Promise<string | null> {
  let working: string | null = null;
  for (const { provider, source, domains } of pairs) {
    for (const domain of domains) {
      const candidate = { provider, source, domain };
      try {
        working = await withRoute(client, candidate, options, () => provider);
        break;
      } catch (error) {
        found.failed.push(candidate);
        found.reasons.push(messageOf(error));
      }
    }
  }
  return working;
}
