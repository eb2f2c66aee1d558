/** The watches of one stream, at one member of the model. */
import { GrpcError } from "#node/cluster/etcd/grpc.ts";
import type { KeyEvent } from "#node/cluster/etcd/messages.ts";
import { encodeKeyValue, rangeOf } from "./key-value.ts";
import { type ProtoFields, ProtoWriter } from "./protobuf.ts";
import { contains, type KeyRange, type Store } from "./store.ts";
import type { EtcdVersion } from "./versions.ts";

/** etcd's default --max-request-bytes, with its allowance for gRPC. */
const FRAGMENT_BYTES = 2 * 1024 * 1024;
/** The id in responses that belong to no watch. */
const NO_WATCH = -1;

interface Watch extends KeyRange {
  readonly start: number;
  readonly putsOnly: boolean;
  /** The first revision that it has not reported. */
  next: number;
}

export interface WatchesOptions {
  readonly store: Store;
  readonly version: EtcdVersion;
  /** The newest revision that the member has applied. */
  readonly applied: () => number;
  /** Begins a response with its header. */
  readonly response: () => ProtoWriter;
  readonly send: (message: Uint8Array) => void;
  /** @throws GrpcError */
  readonly requireAccess: (key: string) => void;
}

export class Watches {
  readonly #options: WatchesOptions;
  readonly #watches = new Map<number, Watch>();

  constructor(options: WatchesOptions) {
    this.#options = options;
  }

  received(request: ProtoFields): void {
    if (request.bytes(1).length > 0) this.#create(request.message(1));
    else if (request.bytes(2).length > 0) this.#cancel(request.message(2).number(1));
    else this.#progress();
  }

  #respond(id: number, fill: (response: ProtoWriter) => void = () => undefined): void {
    const response = this.#options.response().number(2, id);
    fill(response);
    this.#options.send(response.finish());
  }

  #create(request: ProtoFields): void {
    const [id, start, range] = [request.number(7), request.number(3), rangeOf(request)];
    try {
      this.#options.requireAccess(range.key);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.#respond(NO_WATCH, (response) => response.number(3, true).number(4, true).bytes(6, error.message));
      return;
    }
    this.#watches.set(id, { ...range, start, putsOnly: request.number(5) !== 0, next: start || this.#options.applied() + 1 });
    this.#respond(id, (response) => response.number(3, true));
    this.report();
  }

  #cancel(id: number): void {
    if (this.#watches.delete(id)) this.#respond(id, (response) => response.number(4, true));
  }

  #progress(): void {
    const { version, applied } = this.#options;
    const isSilent = this.#watches.size === 0 || [...this.#watches.values()].some(({ start }) => start > applied());
    if (!(version.isProgressStrict && isSilent)) this.#respond(NO_WATCH);
  }

  /** Sends each watch the changes that the member has applied since. */
  report(): void {
    const { store } = this.#options;
    const applied = this.#options.applied();
    for (const [id, watch] of this.#watches) {
      if (watch.next > applied) continue;
      if (watch.next < store.compacted) {
        this.#watches.delete(id);
        this.#respond(id, (response) => response.number(4, true).number(5, store.compacted));
        continue;
      }
      const isWanted = (event: KeyEvent): boolean =>
        event.modRevision <= applied && contains(watch, event.key) && !(watch.putsOnly && event.deleted);
      this.#sendEvents(id, store.eventsFrom(watch.next).filter(isWanted));
      watch.next = applied + 1;
    }
  }

  #sendEvents(id: number, events: KeyEvent[]): void {
    while (events.length > 0) {
      let bytes = 0;
      const tooMany = events.findIndex(({ value }) => {
        bytes += value.length;
        return bytes > FRAGMENT_BYTES;
      });
      const part = events.splice(0, tooMany < 0 ? events.length : Math.max(tooMany, 1));
      this.#respond(id, (response) => {
        response.number(7, events.length > 0);
        for (const event of part) response.message(11, new ProtoWriter().number(1, event.deleted).message(2, encodeKeyValue(event)));
      });
    }
  }
}
