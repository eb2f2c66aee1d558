/** A mount before 0.5.0 tells no identities (client/sync/overlap.ts). Its overlap with a location is recognized by the names in the mount table. */

import { LINEAGE_XATTR } from "#client/control/lineage.ts";
import { type Name, RESERVED_NAME } from "#client/fs/posix/vfs.ts";
import type { Endpoint } from "#client/sync/endpoints.ts";
import { traceLinks } from "#client/sync/follow-links.ts";
import { callInThread } from "#client/sync/local-threads.ts";
import type { Location } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { nameOf } from "#client/sync/tree.ts";
import { parseMountSpec } from "#common/config/mount-spec.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { findMount, sourceOfMount } from "../shared/mounts/find-mount.ts";
import { datasetPath, type LocatedPath, locate } from "../shared/mounts/mounted-path.ts";

/** `only` is the name of a source that is one file. @throws CommandError, FsError */
export async function overlapsOlderMount(
  source: Endpoint,
  destination: Endpoint,
  only: Name | undefined,
  namespaces: OpenNamespaces,
): Promise<boolean> {
  const [local, given] = typeof source === "string" ? [source, destination] : [destination, source];
  const located = typeof local === "string" ? locate(local, { follow: true }) : null;
  if (located === null || typeof given === "string" || given.snapshot !== null) return false;
  if ((await callInThread("xattrValue", [nameOf(located.mount.mountpoint), LINEAGE_XATTR]).catch(() => null)) !== null) return false;
  const mounted = pathBehind(located, given, namespaces);
  if (mounted === null) return false;
  const { path } = (await traceLinks(namespaces, given, true)).location;
  const [from, to] = local === source ? [mounted, path] : [path, mounted];
  return only === undefined ? startsWith(from, to) || startsWith(to, from) : startsWith(from.slice(0, -1), [...to, only]);
}

function startsWith(path: readonly Name[], prefix: readonly Name[]): boolean {
  return prefix.every((name, depth) => name === path[depth]);
}

/**
 * The path that the mount shows of the other side's namespace; null: none. Another cluster can have a tenant of the same name, so the mount
 * must name one of the same nodes.
 */
function pathBehind(located: LocatedPath, other: Location, { opened: { client } }: OpenNamespaces): Name[] | null {
  if (findMount(located.mount.mountpoint)?.snapshot != null) return null;
  const spec = specOf(sourceOfMount(located.mount));
  const addresses = (parseAddresses(spec.get("data_addr") ?? "") ?? []).map(formatAddress);
  if (spec.get("tenant") !== client.tenant || !client.session.link.addrs.some((address) => addresses.includes(address))) return null;
  const named = spec.get("namespace") ?? "default";
  const path = nameOf(datasetPath(located))
    .split("/")
    .filter((name) => name !== "");
  const namespace = named === "all" || named.includes(",") ? path.shift() : named;
  const isShown = namespace === undefined ? named === "all" || named.split(",").includes(other.namespace) : namespace === other.namespace;
  return isShown && !path.includes(RESERVED_NAME) ? path : null;
}

/** The options in a mount's source. The map is empty if the option fsname hides the source. */
function specOf(source: string): Map<string, string> {
  try {
    return new Map(parseMountSpec(source).map(({ name, text }) => [name, text]));
  } catch {
    return new Map();
  }
}
