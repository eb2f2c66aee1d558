/** Multiplexes watches of one etcd member on one stream. The stream ends if the member is unresponsive, and callers restart elsewhere. */

import { discard } from "#common/discard.ts";
import { decodeWatch, decodeWatchRefusal, encodeWatch, encodeWatchEnd, encodeWatchProgress } from "./codec.ts";
import { type GrpcChannel, GrpcError, PERMISSION_DENIED } from "./grpc.ts";
import type { WatchRequest, WatchResponse } from "./messages.ts";

/** A member that hangs or lags keeps its connections open. It is asked for its progress this often, and left after so many requests without any. */
const PROGRESS_INTERVAL_MS = 1_000;
const MISSED_RESPONSES_MAX = 3;

export class WatchStream {
  readonly #connection: GrpcChannel;
  readonly #token: string;
  readonly #watches = new Map<number, (response: WatchResponse) => void>();
  readonly #timer: ReturnType<typeof setInterval>;
  #send: ((message: Uint8Array) => void) | null = null;
  #next = 1;
  #missedResponses = 0;
  /** The connection's progress at the last tick. */
  #progress = 0;
  /** The revision that the member must report to count as responsive. */
  #awaited = 0;
  readonly #ended = Promise.withResolvers<void>();

  /** The connection is closed with the stream. `committed`: a revision that etcd is known to have reached. */
  constructor(connection: GrpcChannel, token: string, committed: () => number) {
    this.#token = token;
    this.#connection = connection;
    this.#timer = setInterval(() => {
      // On a slow link, the response to a request for progress comes after the whole backlog.
      if (connection.progress !== this.#progress) this.#missedResponses = 0;
      this.#progress = connection.progress;
      if (this.#missedResponses === 0) this.#awaited = committed();
      if (++this.#missedResponses > MISSED_RESPONSES_MAX) this.close();
      else this.#send?.(encodeWatchProgress());
    }, PROGRESS_INTERVAL_MS);
    this.#timer.unref();
    this.done.finally(() => this.close()).catch(discard);
  }

  /** Settles when the stream has ended. @throws GrpcError */
  get done(): Promise<void> {
    return this.#ended.promise;
  }

  /** Starts a watch. Its last response has `canceled` set, unless the stream ends first. @returns its id */
  begin(request: Omit<WatchRequest, "id">, onResponse: (response: WatchResponse) => void): number {
    const id = this.#next++;
    const { fromRevision } = request;
    this.#watches.set(id, (response) =>
      onResponse({ ...response, events: response.events.filter((event) => event.modRevision >= fromRevision) }),
    );
    // The watch starts one revision early, for two reasons. Newer versions of etcd send no progress response while a watch starts beyond
    // the current revision, so an idle member would look dead. Older ones lose a deletion at the very revision that was compacted, and do
    // not report that.
    const message = encodeWatch({ ...request, fromRevision: fromRevision > 1 ? fromRevision - 1 : fromRevision, id });
    if (this.#send !== null) this.#send(message);
    else {
      const { done, send } = this.#connection.stream("/etcdserverpb.Watch/Watch", message, (response) => this.#onMessage(response), {
        isOpen: true,
        token: this.#token,
      });
      this.#send = send;
      done.then(this.#ended.resolve, this.#ended.reject);
    }
    return id;
  }

  /** Cancels a watch. Events in flight still arrive. */
  end(id: number): void {
    this.#send?.(encodeWatchEnd(id));
  }

  #onMessage(message: Uint8Array): void {
    const response = decodeWatch(message);
    if (response.revision >= this.#awaited) this.#missedResponses = 0;
    const refusal = response.canceled ? decodeWatchRefusal(message) : null;
    if (refusal !== null) {
      this.#ended.reject(new GrpcError(PERMISSION_DENIED, `etcd refuses a watch: ${refusal}`));
      return;
    }
    const onResponse = this.#watches.get(response.id);
    if (response.canceled) this.#watches.delete(response.id);
    onResponse?.(response);
  }

  close(): void {
    clearInterval(this.#timer);
    this.#connection.close();
    // No watch was ever started.
    if (this.#send === null) this.#ended.resolve();
    const watches = [...this.#watches];
    this.#watches.clear();
    for (const [id, onResponse] of watches) onResponse({ id, revision: 0, canceled: true, compacted: false, fragment: false, events: [] });
  }
}
