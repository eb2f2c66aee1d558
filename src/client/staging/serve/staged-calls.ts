/**
 * A proxy for the node in a mount with staged datasets. Requests about staged inodes are served from the manifests, so they see a fixed
 * state and need no node. All others are forwarded. A local change removes its inodes from the staged view before it is sent.
 *
 * A manifest has only those entries of a dataset's ancestors that lead to the dataset. Without a node it can resolve these names, but never
 * list an ancestor: an application would take the part for the whole.
 */

import { setImmediate as nextTurn } from "node:timers/promises";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { RESPONSE_TARGET_BYTES } from "#common/protocol/limits.ts";
import type { Delta, InodeBundle, ListEntry, RequestOf, ResponseOf, StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodeOfKey } from "#common/protocol/model/record-keys.ts";
import type { ClientRequestOp } from "#common/transport/rpc-client/node-client-options.ts";
import type { AnyCalls } from "../any-calls.ts";
import { ManifestError } from "../manifest/manifest.ts";
import { type StagedInode, StagedView } from "./staged-view.ts";

/** How often a request that a manifest could serve checks whether the connection is lost. */
const LOOK_EVERY_MS = 200;
const NO_BODY = new Uint8Array();

type LocalHandlers = { [O in ClientRequestOp]?: (request: RequestOf<O>) => Promise<ResponseOf<O>> | null };

export interface ViewHooks {
  /** These inodes left the view, so their cached state must be invalidated. */
  onChange(namespace: string, inos: readonly number[]): void;
  /** A manifest is unreadable, and must be removed from its view. */
  onFault(error: ManifestError): void;
  keysOf(namespace: string): NamespaceKeys;
}

export class StagedCalls implements AnyCalls {
  readonly #node: AnyCalls;
  readonly #hooks: ViewHooks;
  readonly #views = new Map<string, StagedView>();
  /** Commits in flight. A concurrent run may stage a state older than theirs. */
  readonly #commits = new Set<{ ns: string; inos: readonly number[] }>();
  readonly #watchers = new Set<(ns: string, inos: readonly number[]) => void>();
  #everConnected: boolean;

  constructor(node: AnyCalls, hooks: ViewHooks) {
    this.#node = node;
    this.#hooks = hooks;
    this.#everConnected = node.connected;
  }

  get leaseValidUntilMs(): number {
    return this.#node.leaseValidUntilMs;
  }

  get connected(): boolean {
    return this.#node.connected;
  }

  /** The datasets of a namespace. */
  staged(ns: string): StagedView {
    let view = this.#views.get(ns);
    if (view === undefined) {
      view = new StagedView({
        onLeft: (inos) => this.#hooks.onChange(ns, inos),
        onFault: (error) => this.#hooks.onFault(error),
        recordsOnNode: async (inos) => (await this.#ask("get", { ns, keys: inos.map(inodeKey) })).records,
        keys: () => this.#hooks.keysOf(ns),
      });
      this.#views.set(ns, view);
    }
    return view;
  }

  /** The namespaces and snapshot addresses that have a dataset. */
  get namespaces(): string[] {
    return [...this.#views].filter(([, view]) => !view.isEmpty).map(([name]) => name);
  }

  rejectResponse(what: string): void {
    this.#node.rejectResponse?.(what);
  }

  /** Calls `touched` for this client's commits in flight, and for later ones until the returned function is called. */
  watchCommits(touched: (namespace: string, inos: readonly number[]) => void): () => void {
    for (const { ns, inos } of this.#commits) touched(ns, inos);
    this.#watchers.add(touched);
    return () => this.#watchers.delete(touched);
  }

  call<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<{ response: ResponseOf<O>; body: Uint8Array }> {
    this.#everConnected ||= this.connected;
    const local = this.#response(op, request);
    if (local === null) return this.#node.call(op, request);
    return local.then(
      (response) => ({ response, body: NO_BODY }),
      (error) => {
        if (!(error instanceof ManifestError)) throw error;
        this.#hooks.onFault(error);
        return this.call(op, request);
      },
    );
  }

  #response<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<ResponseOf<O>> | null {
    const handler = this.#handlers[op];
    try {
      return handler === undefined ? null : handler(request);
    } catch (error) {
      if (!(error instanceof ManifestError)) throw error;
      this.#hooks.onFault(error);
      return this.#response(op, request);
    }
  }

  async #ask<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<ResponseOf<O>> {
    return (await this.#node.call(op, request)).response;
  }

  /** A namespace's staged view, or null if nothing is staged in it. */
  #of(namespace: string): StagedView | null {
    const view = this.#views.get(namespace);
    return view === undefined || view.isEmpty ? null : view;
  }

  readonly #handlers: LocalHandlers = {
    inode: (request) => {
      const view = this.#of(request.ns);
      if (view === null) return null;
      const { ino, want } = request;
      const inode = view.bundle(ino, want.region0MaxBytes);
      if (inode !== null) return Promise.resolve({ inode });
      if (!view.isAbove(ino)) return null;
      return this.#orOffline(this.#ask("inode", request), () => {
        const above = view.offlineBundle(ino, want.region0MaxBytes);
        return above === null ? null : { inode: above };
      });
    },
    lookup: (request) => {
      const view = this.#of(request.ns);
      return view === null ? null : this.#lookup(view, request);
    },
    list: (request) => {
      const view = this.#of(request.ns);
      return view === null ? null : this.#list(view, request);
    },
    get: (request) => {
      const view = this.#of(request.ns);
      return view === null ? null : this.#get(view, request);
    },
    range: (request) => {
      const { ns, from, to, limit } = request;
      const view = this.#of(ns);
      const staged = view?.find(inodeOfKey(from));
      // All ranges that the filesystem asks for lie within one inode.
      if (view === null || staged === undefined || to.length === 0) return null;
      const { records, more } = staged.manifest.records.range(from, to, limit, RESPONSE_TARGET_BYTES);
      return Promise.resolve({ records: records.map(({ key, record }) => ({ key, record: view.encrypted(staged, key, record) })), more });
    },
    commit: (request) => this.#commit(request),
    leaseRelease: (request) => {
      const view = this.#of(request.ns);
      if (view === null) return null;
      const inos = request.inos.filter((ino) => !view.has(ino));
      return inos.length === 0 ? Promise.resolve({}) : this.#ask("leaseRelease", { ns: request.ns, inos });
    },
    // A mount that has had a node remembers newer figures itself.
    statfs: ({ ns }) => {
      const space = this.#everConnected ? null : (this.#of(ns)?.space ?? null);
      return space === null ? null : Promise.resolve(space);
    },
  };

  // ---- names ----

  async #lookup(view: StagedView, request: RequestOf<"lookup">): Promise<ResponseOf<"lookup">> {
    const { key, want } = request;
    const dir = inodeOfKey(key);
    const directory = view.find(dir);
    if (directory !== undefined) {
      const dentry = directory.manifest.records.get(key);
      if (dentry === null) return { dentry, inode: null, parentLeased: true };
      const inode = view.bundle(dentry.link, want.region0MaxBytes) ?? (await this.#leftInode(view, request, dentry.link));
      if (inode !== null) return { dentry, inode, parentLeased: true };
    }
    const dentry = view.aboveEntry(key);
    const asked = this.#ask("lookup", request);
    const response =
      dentry === null
        ? await asked
        : await this.#orOffline(asked, () => {
            // A response without the inode would say that it is corrupt.
            const inode = view.offlineBundle(dentry.link, want.region0MaxBytes);
            return inode === null ? null : { dentry, inode, parentLeased: false };
          });
    const staged = response.dentry === null ? null : view.bundle(response.dentry.link, want.region0MaxBytes);
    return staged === null ? response : { ...response, inode: staged };
  }

  /** The inode of a staged entry, after it has left the dataset. null: the name no longer leads to it, so the directory leaves too. */
  async #leftInode(
    view: StagedView,
    { ns, key, want }: Omit<RequestOf<"lookup">, "leaseParent">,
    ino: number,
  ): Promise<InodeBundle | null> {
    const { dentry, inode } = await this.#ask("lookup", { ns, key, want, leaseParent: false });
    if (dentry?.link === ino) return inode;
    view.leave([inodeOfKey(key)]);
    return null;
  }

  async #list(view: StagedView, request: RequestOf<"list">): Promise<ResponseOf<"list">> {
    const { dir, after, limit } = request;
    const directory = view.find(dir);
    if (directory !== undefined) {
      // Yield between pages, so that decrypting a large directory does not block other requests.
      await nextTurn();
      const { manifest } = directory;
      const { entries, more } = manifest.records.list(dir, after, limit, RESPONSE_TARGET_BYTES);
      const filled = request.inodes ? await this.#fill(view, entries, request) : { entries, cut: false };
      const counters = manifest.counters.of(dir);
      if (view.has(dir)) return { entries: filled.entries, more: more || filled.cut, counters, dirLeased: true };
    }
    const response = await this.#ask("list", request);
    if (!request.inodes) return response;
    const entries = response.entries.map((entry) => {
      const staged = view.bundle(entry.dentry.link, request.want.region0MaxBytes);
      return staged === null ? entry : { ...entry, inode: staged };
    });
    return { ...response, entries };
  }

  /** Adds the entries' inodes, and cuts the page short if they are large. */
  async #fill(
    view: StagedView,
    entries: ListEntry[],
    { ns, dir, want }: RequestOf<"list">,
  ): Promise<{ entries: ListEntry[]; cut: boolean }> {
    let bytes = 0;
    const asked: Promise<void>[] = [];
    const filled: ListEntry[] = [];
    for (const entry of entries) {
      if (bytes >= RESPONSE_TARGET_BYTES) break;
      const inode = view.bundle(entry.dentry.link, want.region0MaxBytes);
      const item = { ...entry, inode };
      filled.push(item);
      bytes += (inode?.attr?.value.length ?? 0) + (inode?.region0?.value.length ?? 0);
      if (inode !== null) continue;
      // This client has changed it, so it comes from the node. Without a node only the name can be listed.
      if (!this.connected) continue;
      const asking = this.#leftInode(view, { ns, key: dentryKey(dir, entry.hash), want }, entry.dentry.link).then((current) => {
        item.inode = current;
      });
      asked.push(asking);
    }
    await Promise.all(asked);
    return { entries: filled, cut: filled.length < entries.length };
  }

  // ---- records ----

  #get(view: StagedView, { ns, keys }: RequestOf<"get">): Promise<ResponseOf<"get">> | null {
    const staged = keys.map((key) => view.find(inodeOfKey(key)));
    if (staged.every((inode) => inode === undefined)) return null;
    const rest = keys.filter((_, i) => staged[i] === undefined);
    const merge = (fetched: ResponseOf<"get">["records"]): ResponseOf<"get"> => {
      let next = 0;
      const recordOf = (key: Uint8Array, inode: StagedInode | undefined): StoredRecord | null => {
        if (inode === undefined) return fetched[next++] ?? null;
        const record = inode.manifest.records.get(key);
        return record && view.encrypted(inode, key, record);
      };
      return { records: keys.map((key, i) => recordOf(key, staged[i])) };
    };
    if (rest.length === 0) return Promise.resolve(merge([]));
    return this.#ask("get", { ns, keys: rest }).then(({ records }) => merge(records));
  }

  #commit(request: RequestOf<"commit">): Promise<ResponseOf<"commit">> | null {
    const { ns, delta } = request;
    if (delta.isAccess === true) return null;
    const inos = [...touchedBy(delta)];
    for (const watcher of this.#watchers) watcher(ns, inos);
    this.#of(ns)?.leave(inos);
    const commit = { ns, inos };
    this.#commits.add(commit);
    return this.#ask("commit", request).finally(() => this.#commits.delete(commit));
  }

  // ---- outages ----

  /** The node's response, or the result of `offline` while the connection is lost. */
  async #orOffline<T>(asked: Promise<T>, offline: () => T | null): Promise<T> {
    // The request may fail after the fallback, when nothing awaits it.
    asked.catch(() => undefined);
    for (;;) {
      const result = this.connected ? null : offline();
      if (result !== null) return result;
      const first = await withTimeout(
        asked.then((response) => ({ response })),
        LOOK_EVERY_MS,
      );
      if (first !== undefined) return first.response;
    }
  }
}

/** Every inode and directory that a delta changes or checks. */
function touchedBy({ checks, puts, deletes, deletePrefixes, bumps }: Delta): Set<number> {
  const inos = new Set<number>();
  for (const check of checks) {
    if (check.kind === "bumps") inos.add(check.ino);
    else inos.add(inodeOfKey(check.kind === "empty" ? check.prefix : check.key));
  }
  for (const { key } of puts) inos.add(inodeOfKey(key));
  for (const key of deletes) inos.add(inodeOfKey(key));
  for (const prefix of deletePrefixes) inos.add(inodeOfKey(prefix));
  for (const { ino } of bumps) inos.add(ino);
  inos.delete(0);
  return inos;
}
