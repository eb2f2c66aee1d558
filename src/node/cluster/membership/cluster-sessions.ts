/** Stores the sessions of all tenants in etcd, so that a new owner knows which clients to wait for. */

import type { SessionStore } from "#node/coherence/sessions/sessions.ts";
import { STATE_WORD_PREFIX } from "#node/datadir/session-state.ts";
import { Key } from "../layout/key-layout.ts";
import type { TenantLog } from "../replication/tenant-log.ts";
import type { ClusterState } from "../state/cluster-state.ts";

/** Listed with the namespaces if the session uses write-behind. No namespace name contains a plus. */
const BUFFERS = "+gathers";

/** The value of a session's key in etcd. */
export function sessionText(namespaces: Iterable<string>, buffers: boolean): string {
  return [...namespaces, ...(buffers ? [BUFFERS] : [])].join(" ");
}

export class ClusterSessions implements SessionStore {
  readonly #state: ClusterState;
  readonly #logOf: (tenant: string) => TenantLog | null;
  /** Sessions started or restored on this node. */
  readonly #known = new Map<string, { tenant: string; words: Set<string>; state?: string | undefined }>();

  constructor(state: ClusterState, logOf: (tenant: string) => TenantLog | null) {
    this.#state = state;
    this.#logOf = logOf;
  }

  sessions(): { session: Uint8Array; tenant: string }[] {
    return [...this.#state.below(Key.session.below())].map(([name, text]) => {
      const [tenant = "", id = ""] = name.split("/");
      const stored = text.split(" ").filter((word) => word !== "" && !word.startsWith(STATE_WORD_PREFIX));
      const known = this.#known.get(id);
      // The watch may not have delivered this node's own additions yet.
      this.#known.set(id, { tenant, words: new Set([...stored, ...(known?.words ?? [])]), state: known?.state });
      return { session: Uint8Array.fromHex(id), tenant };
    });
  }

  addSession(session: Uint8Array, tenant: string, state?: string): void {
    this.#known.set(session.toHex(), { tenant, words: new Set(), state });
    this.#write(session.toHex());
  }

  removeSession(session: Uint8Array): void {
    const id = session.toHex();
    const tenant = this.#known.get(id)?.tenant ?? "";
    this.#known.delete(id);
    this.#logOf(tenant)?.push({ remove: Key.session(tenant, id) });
  }

  addSessionNamespace(session: Uint8Array, namespace: string): void {
    this.#addWord(session, namespace);
  }

  namespacesOfSession(session: Uint8Array): string[] {
    return [...(this.#known.get(session.toHex())?.words ?? [])].filter((word) => word !== BUFFERS);
  }

  addBuffering(session: Uint8Array): void {
    this.#addWord(session, BUFFERS);
  }

  isBuffering(session: Uint8Array): boolean {
    return this.#known.get(session.toHex())?.words.has(BUFFERS) ?? false;
  }

  /** Read when this node becomes the tenant's owner, so etcd has the newest state. */
  sessionState(session: Uint8Array): string {
    const known = this.#known.get(session.toHex());
    if (known === undefined) return "";
    const words = (this.#state.text(Key.session(known.tenant, session.toHex())) ?? "").split(" ");
    known.state = words.filter((word) => word.startsWith(STATE_WORD_PREFIX)).join(" ");
    return known.state;
  }

  setSessionState(session: Uint8Array, state: string): void {
    const known = this.#known.get(session.toHex());
    if (known !== undefined) known.state = state;
    this.#write(session.toHex());
  }

  #addWord(session: Uint8Array, word: string): void {
    this.#known.get(session.toHex())?.words.add(word);
    this.#write(session.toHex());
  }

  #write(id: string): void {
    const known = this.#known.get(id);
    if (known === undefined) return;
    const value = [...known.words, known.state ?? ""].join(" ").trim();
    this.#logOf(known.tenant)?.push({ put: Key.session(known.tenant, id), value });
  }
}
