/** Reads the traffic between clients and nodes, and so knows each session's uncommitted uploads without asking the node. */
import { decodeRequest, decodeResponse } from "#common/protocol/codec/codec.ts";
import { type Frame, FrameDecoder } from "#common/protocol/frame.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { Tap } from "./network.ts";
import { scheduler } from "./runtime/scheduler.ts";

/** SPACE-2 keeps an upload for this long at least, whatever becomes of the session and the node. */
const HELD_MS = 600_000;
const NO_BODY = { length: Number.POSITIVE_INFINITY, begin: () => {}, write: () => {} };

interface Session {
  readonly id: Uint8Array;
  readonly host: string;
  /** By chunk id in hexadecimal, until the session names the chunk again. */
  readonly uploads: Map<string, { readonly startedMs: number; isAcknowledged: boolean }>;
}

export class Wiretap {
  readonly #sessions = new Map<string, Session>();
  /** By chunk id in hexadecimal: the namespaces to which a commit has tried to add it. */
  readonly namespacesOf = new Map<string, Set<string>>();
  readonly #puts = new Map<string, number>();
  readonly #batched = new Set<string>();

  /** SPACE-2: a batch can hide from the node that it has used a repeated upload, which is then held for an hour. */
  mayStayHeld(chunk: string): boolean {
    return this.#batched.has(chunk) && (this.#puts.get(chunk) ?? 0) > 1;
  }

  /** The ids of the sessions from a host that have not said goodbye. */
  sessionsOf(host: string): Uint8Array[] {
    return [...this.#sessions.values()].filter((session) => session.host === host).map(({ id }) => id);
  }

  /** The host that has uploaded the chunk, and has since neither committed nor released it. */
  holderOf(chunk: string): string | undefined {
    return this.#sessions.values().find(({ uploads }) => {
      const upload = uploads.get(chunk);
      return upload?.isAcknowledged === true && scheduler.nowMs - upload.startedMs < HELD_MS;
    })?.host;
  }

  /** For a new connection from `host`. */
  tap(host: string): Tap {
    let session: Session | null = null;
    const pending = new Map<number, (response: Frame) => void>();
    const onRequest = (frame: Frame): void => {
      if (frame.response) return;
      if (frame.op === "hello") session = this.#greet(host, frame);
      const onResponse = session === null ? null : this.#request(session, frame);
      if (onResponse !== null) pending.set(frame.requestId, onResponse);
    };
    const onResponse = (frame: Frame): void => {
      if (!frame.response) return;
      pending.get(frame.requestId)?.(frame);
      pending.delete(frame.requestId);
    };
    const requests = new FrameDecoder({ side: "node", onFrame: onRequest, bodyTarget: () => NO_BODY });
    const responses = new FrameDecoder({ side: "client", onFrame: onResponse, bodyTarget: () => NO_BODY });
    return { arrived: (bytes) => requests.push(bytes), sent: (bytes) => responses.push(bytes) };
  }

  #greet(host: string, { header }: Frame): Session {
    const { sessionId: id } = decodeRequest("hello", header);
    const session = this.#sessions.get(id.toHex()) ?? { id, host, uploads: new Map() };
    this.#sessions.set(id.toHex(), session);
    return session;
  }

  /** @returns the action for its response */
  #request(session: Session, { op, header }: Frame): ((response: Frame) => void) | null {
    const { uploads } = session;
    if (op === "bye") {
      uploads.clear();
      return ({ error }) => error || this.#sessions.delete(session.id.toHex());
    }
    if (op === "chunkPut") {
      const acknowledge = this.#uploaded(session, [decodeRequest(op, header).id]);
      // A receipt is from a node that is not the owner, and holds nothing yet.
      return ({ error, header }) => error || acknowledge([decodeResponse(op, header).receipt.length === 0]);
    }
    if (op === "chunkReceipts") {
      const acknowledge = this.#uploaded(
        session,
        decodeRequest(op, header).receipts.map(({ id }) => id),
      );
      return ({ error, header }) => error || acknowledge(decodeResponse(op, header).areStored);
    }
    if (op === "chunkRelease") return endHolds(session, decodeRequest(op, header).ids);
    return op === "commit" ? this.#commit(session, decodeRequest(op, header)) : null;
  }

  /** @returns a function to call with the node's word on whether it holds each chunk */
  #uploaded({ uploads }: Session, ids: readonly Uint8Array[]): (areHeld: readonly boolean[]) => void {
    const begun = ids.map((id) => ({ chunk: id.toHex(), startedMs: scheduler.nowMs, isAcknowledged: false }));
    for (const upload of begun) uploads.set(upload.chunk, upload);
    return (areHeld) => {
      for (const upload of begun.filter((_, i) => areHeld[i])) {
        upload.isAcknowledged = true;
        this.#puts.set(upload.chunk, (this.#puts.get(upload.chunk) ?? 0) + 1);
      }
    };
  }

  #commit(session: Session, { ns, delta, receipts = [] }: RequestOf<"commit">): (response: Frame) => void {
    const ids = delta.puts.flatMap(({ chunks }) => chunks);
    for (const chunk of ids.map((id) => id.toHex())) {
      this.namespacesOf.set(chunk, (this.namespacesOf.get(chunk) ?? new Set()).add(ns));
      if (delta.isBuffered) this.#batched.add(chunk);
    }
    const acknowledge = this.#uploaded(
      session,
      receipts.map(({ id }) => id),
    );
    const forget = endHolds(session, ids);
    return ({ error, header }) => {
      const result = error || receipts.length === 0 ? null : decodeResponse("commit", header);
      // The chunks of its receipts that it does not name stay held.
      if (result?.ok === true && !result.replayed) acknowledge(receipts.map(() => true));
      forget();
    };
  }
}

/** The node ends these holds at some moment between a request and its response. @returns the action for that response */
function endHolds({ uploads }: Session, ids: readonly Uint8Array[]): () => void {
  const named = ids.map((id) => id.toHex());
  const forget = (): void => {
    for (const chunk of named) uploads.delete(chunk);
  };
  forget();
  return forget;
}
