/**
 * Opens the client that mounts, staging daemons and admin commands share. Each step builds on the earlier ones:
 *   node-session.ts   the connection and the credentials
 *   open-pool.ts      the L2 directory, within the cache policy
 *   open-keys.ts      the key ring
 *   open-transfer.ts  L1's memory and the chunk workers
 *   open-caches.ts    L1, L2 and staging
 *   credentials/      their renewal and expiry
 *   keys/, rdma/      data keys and certificate expiry; fabric selection
 * ./filesystem/open-filesystem.ts adds the namespaces.
 */

import { hostname } from "node:os";
import { applyPolicy, openPolicy, rememberPolicy } from "#client/cache/policy.ts";
import { storeKnownStore } from "#client/cache/pool/known-store.ts";
import type { Pool } from "#client/cache/pool/pool.ts";
import type { AnyCalls } from "#client/staging/any-calls.ts";
import type { StagingHooks } from "#client/staging/staging-options.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import { formatAddress } from "#common/protocol/address.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { HELLO_NAMESPACES_MAX } from "#common/protocol/limits.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { scrubAfterShred } from "./background-scrub.ts";
import type { CacheBasis } from "./cache-basis.ts";
import type { ClientJob, FormerClient } from "./client-job.ts";
import { findSnapshot } from "./find-snapshot.ts";
import { fitToMemory } from "./fit-to-memory.ts";
import { deleteKeptPools, holdPoolsOfCrashed } from "./kept-settings.ts";
import { watchExpiry } from "./keys/certificate-expiry.ts";
import { withMigrateCommand } from "./migrate-command.ts";
import { NamespaceNames } from "./namespace-names.ts";
import { NodeSession, type SessionHooks } from "./node-session.ts";
import { type Caches, openCaches } from "./open-caches.ts";
import { followKeys, openKeys } from "./open-keys.ts";
import { closePool, openPool, type PoolUser } from "./open-pool.ts";
import { openTransfer } from "./open-transfer.ts";
import { rememberStore } from "./remember-store.ts";
import { useSnapshot } from "./use-snapshot.ts";

/** The hooks of a client that caches metadata, which their events outdate. */
export interface ClientHooks extends SessionHooks {
  readonly staging?: StagingHooks;
}

export interface Client extends CacheBasis, Caches, Pick<NodeSession, "node" | "expiry" | "renewal"> {
  readonly tenant: string;
  readonly sessionId: Uint8Array;
  /** The node knew the session. */
  readonly isResumed: boolean;
  /** RPCs for namespaces. Staged metadata is served locally, and the rest by the node. */
  readonly calls: AnyCalls;
  /** This process's user and group, for files that the client creates itself. */
  readonly owner: { readonly uid: number; readonly gid: number };
  /** Ends the session. */
  close(): Promise<void>;
}

/**
 * A long-lived caller starts `renewal`.
 * @throws TransportError, NodeError, IntegrityError, CacheDirectoryError, PoolError: nothing is left open.
 */
export async function openClient(job: ClientJob, user: PoolUser, hooks: ClientHooks = {}): Promise<Client> {
  const { config, credentials, log } = job;
  const { staging: stagingHooks = { onChange: () => {} }, ...sessionHooks } = hooks;
  const session = new NodeSession(job, sessionHooks);
  const { node, expiry, renewal } = session;
  const opened = new AsyncDisposableStack();
  opened.defer(() => node.close());
  opened.defer(watchExpiry(() => ({ ...credentials, ...renewal.tls }), log));
  const close = async (): Promise<void> => {
    renewal.stop();
    await closeAll(opened);
  };
  try {
    using _held = await holdPoolsOfCrashed(job);
    const hello = await session.connect();
    const basis = await openBasis(job, user, { session, hasNode: hello !== null }, opened);
    const caches = await openCaches(job, { user, hooks: stagingHooks }, basis, opened);
    session.onConnected(() => void expiry.measure());
    return {
      ...basis,
      ...caches,
      node,
      expiry,
      renewal,
      tenant: credentials.tenant,
      sessionId: session.link.sessionId,
      isResumed: hello?.resumed ?? false,
      calls: caches.staging?.calls ?? node,
      owner: { uid: process.geteuid?.() ?? 0, gid: process.getegid?.() ?? 0 },
      close,
    };
  } catch (error) {
    await close();
    const isShredded = error instanceof NodeError && error.code === "key_revoked";
    if (isShredded) await deleteKeptPools(job);
    // After a restart, a scrub would detach this mount, and applications would then write to the directory below it.
    if (isShredded && job.former == null) await scrubAfterShred(config.cacheDir, log);
    throw withMigrateCommand(error, { ...config, addrs: config.dataAddresses.map(formatAddress), tenant: credentials.tenant });
  }
}

/** Runs every cleanup, so that the pool and the keys are wiped whatever fails. Rejects with the first failure. */
async function closeAll(opened: AsyncDisposableStack): Promise<void> {
  try {
    await opened.disposeAsync();
  } catch (error) {
    let first = error;
    while (first instanceof SuppressedError) first = first.suppressed;
    throw first;
  }
}

/** `hasNode`: the first connection has succeeded. */
async function openBasis(
  job: ClientJob,
  user: PoolUser,
  { session, hasNode }: { session: NodeSession; hasNode: boolean },
  opened: AsyncDisposableStack,
): Promise<CacheBasis> {
  const { config, log, supervised = null, former = null } = job;
  const { node } = session;
  const inherited = inheritedNamespaces(config.namespaces, former);
  // Names cannot be authenticated before the keys are open. That is harmless here: the node controls its policy for any name.
  const called = inherited === null || !hasNode ? config.namespaces : await namesOf(node, inherited);
  const found = await openPolicy(node, { ...config, namespaces: called }, session.adoptedPool, log);
  const { policy } = found;
  const settings = fitToMemory(applyPolicy(found, config, log), config, log, former?.alive?.pid);

  const poolKeys = user.hasNoPool === true ? null : await openPool({ ...job, policy, settings }, user, former);
  const pool = poolKeys?.pool ?? null;
  if (pool !== null) {
    opened.defer(() => closePool(pool, log));
    pool.whenConfirmed(() => rememberPolicy(pool.path, found, log));
    // The directory may be new.
    session.saveMembers();
    opened.defer(
      rememberStore(
        (known) => storeKnownStore(pool.path, known),
        () => (pool.isOwn ? node.knownStore : null),
        log,
      ),
    );
  }

  const ring = await openKeys(job, node, poolKeys);
  const { keys } = ring;
  if (supervised !== null)
    opened.defer(
      rememberStore(
        (known) => supervised.keepKnownStore(known),
        () => node.knownStore,
        log,
      ),
    );
  opened.defer(() => keys.wipe());

  const names = new NamespaceNames(keys, pool?.path ?? null);
  if (hasNode) await names.list(node);
  const namespaces = inherited ?? (await findNamespaces(config, names, node, pool));
  await poolKeys?.unlock(keys, namespaces);
  // The introduction is for the node's list of sessions. A reconnect may have started a new session, so it is repeated.
  const introduce = (): void => void node.call("introduce", introduction(namespaces, user)).catch(() => undefined);
  session.onConnected(introduce);
  if (node.connected) introduce();
  for (const ns of namespaces === "all" ? [] : namespaces) if (namespaceOf(ns) !== ns) await useSnapshot(session, ns);

  const workers = await openTransfer(job, session, { keys, hasNode }, opened);
  const followed = followKeys(job, session, ring, { transfer: workers.transfer, poolKeys });
  opened.defer(() => followed.lateKeys.store());
  return { session, policy, settings, pool, poolKeys, keys, names, namespaces, ...workers, ...followed };
}

/**
 * Original names of the previous process's namespaces. null without a previous process, or if it shows all. After renames, the configured
 * names may refer to other namespaces.
 */
function inheritedNamespaces(given: ClientConfig["namespaces"], former: FormerClient | null): readonly string[] | null {
  const inherited = former?.namespaces ?? [];
  return given !== "all" && inherited.length === given.length && !inherited.includes("") ? inherited : null;
}

async function findNamespaces(
  { namespaces, snapshot }: ClientConfig,
  names: NamespaceNames,
  node: NodeClient,
  pool: Pool | null,
): Promise<Client["namespaces"]> {
  if (namespaces === "all") return "all";
  const found = namespaces.map((name) => names.find(name));
  return snapshot === null ? found : await Promise.all(found.map((ns) => findSnapshot(node, ns, snapshot, pool?.path ?? null)));
}

/** The current names of the inherited namespaces, according to the node. @throws TransportError, NodeError */
async function namesOf(node: NodeClient, inherited: readonly string[]): Promise<string[]> {
  const { renamed } = (await node.call("namespaceList", {})).response;
  return inherited.map((ns) => calledNow(renamed, namespaceOf(ns)));
}

function introduction(namespaces: ClientConfig["namespaces"], { kind }: PoolUser): RequestOf<"introduce"> {
  const few = namespaces === "all" || namespaces.length > HELLO_NAMESPACES_MAX ? [] : namespaces.map(namespaceOf);
  return { kind, host: hostname(), namespaces: few };
}
