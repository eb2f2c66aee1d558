/** Reads the traffic between clients and nodes, and so knows each session's uncommitted uploads without asking the node. */
import { decodeRequest, decodeResponse } from "../../src/protocol/codec/codec.ts";
import { type Frame, FrameDecoder } from "../../src/protocol/frame.ts";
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
    if (op === "chunkPut" || op === "chunkStored") {
      const upload = { startedMs: scheduler.nowMs, isAcknowledged: false };
      const chunk = decodeRequest(op, header).id.toHex();
      uploads.set(chunk, upload);
      return ({ error, header }) => {
        // A receipt is from a node that is not the owner, and holds nothing yet.
        if (!error)
          upload.isAcknowledged = op === "chunkPut" ? decodeResponse(op, header).receipt.length === 0 : decodeResponse(op, header).isStored;
        if (upload.isAcknowledged) this.#puts.set(chunk, (this.#puts.get(chunk) ?? 0) + 1);
      };
    }
    if (op !== "commit" && op !== "chunkRelease") return null;
    const named = op === "commit" ? this.#committed(header) : decodeRequest(op, header).ids.map((id) => id.toHex());
    // The node ends these holds at some moment between the request and its response.
    const forget = (): void => {
      for (const chunk of named) uploads.delete(chunk);
    };
    forget();
    return forget;
  }

  #committed(header: Uint8Array): string[] {
    const { ns, delta } = decodeRequest("commit", header);
    const chunks = delta.puts.flatMap((put) => put.chunks.map((id) => id.toHex()));
    for (const chunk of chunks) this.namespacesOf.set(chunk, (this.namespacesOf.get(chunk) ?? new Set()).add(ns));
    for (const chunk of delta.isBuffered ? chunks : []) this.#batched.add(chunk);
    return chunks;
  }
}
