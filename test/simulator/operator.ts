/** The commands of a tenant's administrator. Each runs in a process of its own. */
import { prepareGrant } from "#client/admin/prepare-grant.ts";
import { rewriteTenant } from "#client/admin/rekey.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { describeCertificate, issueGrant } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { CHUNK_PARTS, KIB, MIB } from "#common/protocol/limits.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { Random } from "./runtime/random.ts";
import { SimProcess, scheduler } from "./runtime/scheduler.ts";
import { EVERY_MOUNT, OPERATOR_HOST, type World } from "./world.ts";

/** Longer than any run. */
const GRANT_LIFETIME_MS = 30 * 86_400_000;

/** A command fails during an outage, which is no finding. @returns null then */
export async function unlessRefused<T>(world: World, command: Promise<T>): Promise<T | null> {
  return await command.catch((error: unknown) => {
    if (!(error instanceof TransportError || error instanceof NodeError || error instanceof FsError)) throw error;
    world.history.note(OPERATOR_HOST, error.message);
    return null;
  });
}

export async function collectGarbage(client: NodeClient): Promise<void> {
  for (let part = 0; part < CHUNK_PARTS; part++) await client.call("gc", { part, dryRun: false });
}

export function rotateKey(world: World): Promise<void> {
  return world.asOperator(async (client) => {
    const { keys } = (await client.call("keyList", {})).response;
    await client.call("keyPut", KeyRing.newDataKey(world.kek, Math.max(...keys.map(({ epoch }) => epoch)) + 1));
  });
}

/** CRED-7: `kiseki tenant rotate --rewrite`, which is interrupted after `ms`. */
export async function rewrite(world: World, random: Random, ms: number): Promise<void> {
  await rotateKey(world);
  const process = new SimProcess(OPERATOR_HOST);
  const run = () =>
    rewriteTenant({
      dataAddresses: parseAddresses(world.addresses.join()) ?? [],
      credentials: world.credentials(),
      log: world.history.logger(OPERATOR_HOST),
      bytesPerSecond: random.pick([64 * KIB, MIB, 100 * MIB]),
      keyLoadedAtMs: scheduler.nowMs + random.pick([0, 3_000]),
      stop: AbortSignal.timeout(ms),
      onProgress: () => {},
    });
  const { records, chunks, skipped } = await process.run(run).finally(() => process.kill());
  world.history.note(OPERATOR_HOST, `rewrote ${records} records and ${chunks} chunks`);
  const corrupt = skipped.find(({ reason }) => reason === "damaged");
  if (corrupt !== undefined && !world.wasCutOff(EVERY_MOUNT)) world.history.find("a rewrite reports corruption", JSON.stringify(corrupt));
}

/** `kiseki tenant grant`. `scope` tells for each namespace whether it is writable. */
export function grant(world: World, scope: Readonly<Record<string, boolean>>, lifetimeMs = GRANT_LIFETIME_MS): Promise<Credentials> {
  const { cluster, tenant, pkiDirectory } = world.site;
  const entries = Object.entries(scope).map(([ns, isWritable]) => ({ ns, name: ns, isWritable, snapshot: null }));
  return world.asOperator(
    async (client) => {
      const idOf = async (ns: string): Promise<string> => (await client.call("namespaceState", { ns })).response.state.id.toHex();
      const namespaces = await Promise.all(entries.map(async (entry) => ({ ...entry, id: await idOf(entry.ns) })));
      const keys = await prepareGrant(client, world.credentials(), entries);
      const { ca } = readCluster(pkiDirectory);
      const identity = await scheduler.outside(() => issueGrant(ca, { cluster, tenant, label: "", namespaces }, lifetimeMs));
      const { serial, notAfter } = describeCertificate(identity.cert);
      const granted = entries.map(({ name, isWritable }) => ({ name, isWritable, snapshot: "" }));
      const record = { serial, label: "", createdMs: Date.now(), expiresMs: notAfter.getTime(), namespaces: granted };
      await client.call("grantRecord", { grant: record });
      world.history.note(OPERATOR_HOST, `granted ${JSON.stringify(scope)}`);
      return { ...world.credentials(), ...identity, kek: keys.grantKey, grant: keys.grant };
    },
    { tls: world.site.operator },
  );
}

export function grantAll(world: World): Promise<Credentials> {
  return grant(world, Object.fromEntries(world.namespaces.map((ns) => [ns, true])));
}

export function revoke(world: World, cert: string): Promise<unknown> {
  const request = { serials: [describeCertificate(cert).serial], force: false, all: false };
  return world.asOperator((client) => client.call("certificateRevoke", request), { tls: world.site.operator });
}
