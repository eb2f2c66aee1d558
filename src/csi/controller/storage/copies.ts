/**
 * Copies a snapshot into a volume's draft, with the sync engine. A copy that was interrupted continues where it was.
 *
 * A copy runs under a grant of its own, which is revoked before the volume is offered and when another copy into the draft starts. So a
 * controller that was frozen or cut off cannot write into a volume that pods already use.
 */
import { listGrants, revokeGrants } from "#client/admin/grants.ts";
import { issueGrant } from "#client/admin/issue-grant.ts";
import { toolConfig } from "#client/assembly/open-tool-client.ts";
import { type Credentials, openCredentialsText } from "#client/crypto/credentials.ts";
import { Errno, FsError } from "#client/fs/posix/errno.ts";
import { openNamespaces } from "#client/sync/open-locations.ts";
import type { SyncFailure, SyncOptions, SyncProgress } from "#client/sync/run.ts";
import { syncTrees } from "#client/sync/sync.ts";
import { textOf } from "#client/sync/tree.ts";
import { Serial } from "#common/async/serial.ts";
import { Slots } from "#common/async/slots.ts";
import { DAY_MS } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { printable } from "#common/process/printable.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Code, StatusError } from "../../grpc/status.ts";
import { type FoundSnapshot, findSnapshot, idOf, noSuchSnapshot } from "./snapshots.ts";
import { namespacesOf, type Session, type Tenant } from "./tenant.ts";

/** One copy can fill the controller's network or its thread. The second keeps a small volume from waiting for a large one. */
const COPIES_AT_ONCE = 2;
const MEMORY_BYTES = 128 * MIB;
/** The grant never leaves this process. If it expires, the next attempt continues with another. */
const GRANT_LIFETIME_MS = 7 * DAY_MS;
/** Each report is a write to etcd. */
const REPORT_MS = 5_000;

type Counts = Pick<SyncProgress, "files" | "bytes" | "total">;

export interface CopyHooks {
  readonly stop: AbortSignal;
  /** Gets a line for people, first before the copy waits for its turn. Never rejects. */
  readonly onProgress?: (message: string) => Promise<void>;
}

export class Copies {
  /** The number of copies that run or wait. */
  count = 0;
  readonly #tenant: Tenant;
  readonly #formatBytes: (bytes: number) => string;
  readonly #log: Logger;
  readonly #slots = new Slots(COPIES_AT_ONCE);

  constructor(tenant: Tenant, formatBytes: (bytes: number) => string, log: Logger) {
    this.#tenant = tenant;
    this.#formatBytes = formatBytes;
    this.#log = log;
  }

  /** Resolves when the draft durably equals the snapshot. @throws StatusError, and the errors of Tenant.use */
  async fill(volume: string, draft: string, snapshot: FoundSnapshot, { stop, onProgress }: CopyHooks): Promise<void> {
    const source = idOf(snapshot);
    let state = (): string => "waiting for its turn";
    const reports = new Serial();
    const report = (): Promise<void> => reports.run(async () => await onProgress?.(`copying snapshot ${source}: ${state()}`));
    const show = (counts: Counts): void => {
      state = () => this.#describe(counts);
    };
    using cleanup = new DisposableStack();
    this.count++;
    cleanup.defer(() => this.count--);
    await report();
    await this.#slots.take(stop).catch((error: unknown) => Promise.reject(copyError(source, error)));
    cleanup.defer(this.#slots.give);
    this.#log.info({ volume, source }, "copying a snapshot");
    cleanup.adopt(setInterval(report, REPORT_MS), clearInterval);
    const credentials = await this.#tenant.use((session) => this.#takeOver(session, volume, draft, snapshot));
    // Totals cost a second walk of the snapshot.
    const options = { stop, onProgress: onProgress === undefined ? undefined : show };
    const failure = await this.#copy(credentials, draft, snapshot, options).then(show, (error: unknown) => copyError(source, error));
    // The copy holds nothing, and so leaves no hold behind. Only a snapshot that outlasted it was read whole.
    if ((await this.#tenant.use((session) => findSnapshot(session, source)))?.id !== snapshot.id) throw noSuchSnapshot(source);
    if (failure !== undefined) throw failure;
    await report();
  }

  /** Cuts off every copy into the volume, except the one with this grant. */
  async fence({ node }: Session, volume: string, sparedSerial?: string): Promise<void> {
    const grants = await listGrants(node, labelOf(volume));
    const others = grants.filter(({ serial, isRevoked, expiresMs }) => serial !== sparedSerial && !isRevoked && expiresMs > Date.now());
    const serials = others.map(({ serial }) => serial);
    await revokeGrants(node, serials);
  }

  /** Whoever completes the draft fences afterwards. So either that revokes this grant, or the check after its issue sees no draft. */
  async #takeOver(session: Session, volume: string, draft: string, snapshot: FoundSnapshot): Promise<Credentials> {
    const namespaces = [
      { name: snapshot.namespace, isWritable: false, snapshot: snapshot.name },
      { name: draft, isWritable: true, snapshot: "" },
    ];
    const wanted = { namespaces, label: labelOf(volume), lifetimeMs: GRANT_LIFETIME_MS };
    const { file, grant } = await issueGrant(session.node, session.credentials, wanted);
    if (!(await namespacesOf(session)).has(draft)) {
      await this.fence(session, volume);
      throw new StatusError(Code.aborted, `another controller has completed or deleted volume ${volume}; try again`);
    }
    await this.fence(session, volume, grant.serial);
    const noPassphrase = (): Promise<never> => Promise.reject(new RangeError("a new grant: expected no passphrase"));
    return await openCredentialsText("the copy's grant", Buffer.from(JSON.stringify(file)), noPassphrase);
  }

  async #copy(
    credentials: Credentials,
    draft: string,
    snapshot: FoundSnapshot,
    options: SyncOptions & { stop: AbortSignal },
  ): Promise<Counts> {
    const log = this.#log;
    const from = { namespace: snapshot.namespace, snapshot: snapshot.name, path: [] };
    const to = { namespace: draft, snapshot: null, path: [] };
    const config = toolConfig({ dataAddresses: this.#tenant.addresses, credentials, log, memoryBytes: MEMORY_BYTES });
    const opened = await openNamespaces({ config, credentials, log, stop: options.stop }, [from, to]);
    try {
      const failures: SyncFailure[] = [];
      const onFailure = (failure: SyncFailure): void => void (failures.length === 0 && failures.push(failure));
      const result = await syncTrees(await opened.directory(from), await opened.directory(to), { ...options, deletes: true, onFailure });
      const [first] = failures;
      if (first === undefined) return { ...result, total: null };
      throw new Error(`${result.failures} entries failed, such as ${printable(textOf(first.path))}: ${first.message}`);
    } finally {
      // After a success all is durable already, and after a failure the first error says more.
      await opened[Symbol.asyncDispose]().catch(() => undefined);
    }
  }

  #describe({ files, bytes, total }: Counts): string {
    const format = this.#formatBytes;
    return total === null
      ? `${files} files, ${format(bytes)}`
      : `${files} of ${total.files} files, ${format(bytes)} of ${format(total.bytes)}`;
  }
}

function labelOf(volume: string): string {
  return `csi-copy:${volume}`;
}

function copyError(source: string, cause: unknown): StatusError {
  if (cause instanceof FsError && cause.errno === Errno.EDQUOT) {
    const remedy = "create a larger claim, or check the class's inodes and the tenant's quota";
    return new StatusError(Code.outOfRange, `snapshot ${source} does not fit into the volume's quota; ${remedy}`, { cause });
  }
  return new StatusError(Code.aborted, `the copy of snapshot ${source} has stopped, and will continue: ${messageOf(cause)}`, { cause });
}
