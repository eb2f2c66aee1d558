/** Opens kiseki:// locations for the duration of one command. */
import { withinMemory } from "#client/assembly/memory-budget.ts";
import { openCredentials } from "#client/assembly/open-credentials.ts";
import type { Location } from "#client/sync/location.ts";
import { type OpenNamespaces, openNamespaces } from "#client/sync/open-locations.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions, resolveClientConfig } from "#common/config/mount-config.ts";
import { createLogger } from "#common/log.ts";
import { givenNodeOptions, type NodeOptions } from "../options/node-options.ts";

/** Changes nothing: it expires no trash. */
export async function withLocationsToRead<T>(
  options: Partial<NodeOptions>,
  locations: readonly Location[],
  work: (namespaces: OpenNamespaces) => Promise<T>,
): Promise<T> {
  return await withLocations(options, locations, work, { stop: new AbortController().signal, readOnly: true });
}

/**
 * A mount's other settings, such as transport and cache_l1_max, come from the environment and config.toml. Opening a new namespace does not
 * give its root directory to this user.
 * @throws CommandError, ConfigError, CredentialsError, TransportError, NodeError, and the errors of `work`
 */
export async function withLocations<T>(
  options: Partial<NodeOptions> & { readonly trashDays?: string },
  locations: readonly Location[],
  work: (namespaces: OpenNamespaces) => Promise<T>,
  { stop, readOnly }: { stop: AbortSignal; readOnly: boolean },
): Promise<T> {
  const trash = options.trashDays === undefined ? [] : [{ name: "trash_days" as const, text: options.trashDays, source: "--trash-days" }];
  const layers = optionLayers([...givenNodeOptions(options), ...trash]);
  const given = new GivenOptions(layers.map((layer) => layer.filter(({ name }) => name !== "namespace" && name !== "snapshot")));
  const log = createLogger("fatal");
  const config = { ...withinMemory(resolveClientConfig(given), log), trashDays: given.read("trash_days"), readOnly };
  const credentials = await openCredentials(config);
  const namespaces = await openNamespaces({ config, credentials, log, stop, createsRoots: false }, locations);
  const result = await work(namespaces).catch(async (error: unknown) => {
    // The work has already waited for the node.
    const { node } = namespaces.opened.client;
    if (!node.connected) node.abandon();
    // A failure of the last flush is a consequence, and would hide the cause.
    await namespaces[Symbol.asyncDispose]().catch(() => undefined);
    throw error;
  });
  await namespaces[Symbol.asyncDispose]();
  return result;
}
