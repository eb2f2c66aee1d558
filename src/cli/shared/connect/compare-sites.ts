/** Compares the site of a data directory with that of some addresses. The CA proves nothing here, because a restored copy has it too. */
import { lookup } from "node:dns/promises";
import { networkInterfaces } from "node:os";
import { parseAddress } from "#common/protocol/address.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { type DirectorySite, siteOf } from "./directory-site.ts";
import { dataDirectoryOf } from "./own-node.ts";
import { type Probed, probeAddresses } from "./site-probe.ts";

const WILDCARD_HOSTS: readonly string[] = ["0.0.0.0", "::"];

export type Comparison = { readonly site: DirectorySite } & (
  | /** `addresses` are those that lead to a running node of the site. */
  { readonly verdict: "same"; readonly addresses: readonly string[] }
  | { readonly verdict: "different" | "unknown" }
  /** No address responds, and none is known as the site's. */
  | { readonly verdict: "silent"; readonly reason: string }
);

async function ipsOf(host: string): Promise<string[]> {
  return (await lookup(host, { all: true }).catch(() => [])).map(({ address }) => address);
}

function isOfThisHost(ip: string): boolean {
  return ip.startsWith("127.") || Object.values(networkInterfaces()).some((list) => list?.some(({ address }) => address === ip));
}

/** Whether a connection to `address` arrives at a node that listens on `known`. */
async function leadsTo(address: string, known: string): Promise<boolean> {
  if (address === known) return true;
  const [from, to] = [parseAddress(address), parseAddress(known)];
  if (from === null || to === null || from.port !== to.port) return false;
  const [fromIps, toIps] = await Promise.all([ipsOf(from.host), ipsOf(to.host)]);
  return fromIps.some((ip) => (WILDCARD_HOSTS.includes(to.host) ? isOfThisHost(ip) : toIps.includes(ip)));
}

async function isKnown({ knownAddresses }: DirectorySite, { address }: Probed): Promise<boolean> {
  return (await Promise.all(knownAddresses.map((known) => leadsTo(address, known)))).includes(true);
}

/** Identities decide. An address counts only where no node has told one, because a drill may listen where a stopped node did. */
async function compare(site: DirectorySite, probes: readonly Probed[]): Promise<Comparison> {
  const nodes = probes.filter((probed) => probed.kind === "node");
  if (nodes.some(({ identity }) => site.includes(identity) === false)) return { site, verdict: "different" };
  const addresses = nodes.filter(({ identity }) => site.includes(identity) === true).map(({ address }) => address);
  if (addresses.length > 0) return { site, verdict: "same", addresses };
  if (nodes.length === 0 && probes.some(({ kind }) => kind === "foreign")) return { site, verdict: "different" };
  const areKnown = !(await Promise.all(probes.map((probed) => isKnown(site, probed)))).includes(false);
  if (areKnown && (site.isRunning || nodes.length === 0)) return { site, verdict: "same", addresses: [] };
  if (nodes.length > 0) return { site, verdict: "unknown" };
  return { site, verdict: "silent", reason: probes.flatMap((probed) => (probed.kind === "node" ? [] : probed.reason))[0] ?? "" };
}

/** @throws CommandError, PkiError; Error, one line */
export async function compareSites(directory: DataDirectory, addresses: readonly string[]): Promise<Comparison> {
  const site = await siteOf(directory);
  if (addresses.every((address) => address === site.address)) return { site, verdict: "same", addresses };
  return await compare(site, await probeAddresses(directory, addresses));
}

/**
 * Whether `pki` lies in the data directory of another site than that of `addresses`. A command must then record nothing in it, because
 * the directory's node would put that into force. @throws as compareSites
 */
export async function isOfOtherSite(pki: string, addresses: readonly string[]): Promise<boolean> {
  const directory = dataDirectoryOf(pki);
  return directory !== null && (await compareSites(directory, addresses)).verdict === "different";
}
