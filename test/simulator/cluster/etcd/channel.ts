/** Connections to the model of etcd, in the place of gRPC over HTTP/2. */
import { type GrpcChannel, GrpcError, type GrpcStream, type StreamOptions, UNAVAILABLE } from "#node/cluster/etcd/grpc.ts";
import type { EtcdModel } from "./model.ts";

/** One direction of a connection. `send` runs a callback at the other end, later and in the order of the calls. */
interface Direction {
  send(callback: () => void): void;
}

/** Between a client and etcd. */
export interface Route<D extends Direction = Direction> {
  readonly requests: D;
  readonly responses: D;
  /** Responses of watches, which have connections of their own. */
  readonly events: D;
}

export class ModelChannel implements GrpcChannel {
  closed = false;
  /** Each message arrives in one piece. */
  readonly progress = 0;
  readonly #model: EtcdModel;
  readonly #member: number;
  readonly #route: Route;
  /** Each ends one call that is under way. */
  readonly #cancels = new Set<() => void>();

  constructor(model: EtcdModel, member: number, route: Route) {
    this.#model = model;
    this.#member = member;
    this.#route = route;
  }

  stream(path: string, request: Uint8Array, onMessage: (message: Uint8Array) => void, { isOpen, token = "" }: StreamOptions): GrpcStream {
    const { promise: done, resolve, reject } = Promise.withResolvers<void>();
    const { requests } = this.#route;
    const back = isOpen === true ? this.#route.events : this.#route.responses;
    let served: ReturnType<EtcdModel["accept"]> | undefined;
    const cancel = (): void => {
      if (!this.#cancels.delete(cancel)) return;
      reject(new GrpcError(UNAVAILABLE, "the connection to etcd ended"));
      requests.send(() => served?.cancel());
    };
    const respond = (message: Uint8Array): void =>
      back.send(() => {
        if (this.#cancels.has(cancel)) onMessage(message);
      });
    const finish = (error: GrpcError | null): void =>
      back.send(() => {
        this.#cancels.delete(cancel);
        if (error === null) resolve();
        else reject(error);
      });
    const send = (message: Uint8Array): void => {
      if (!this.#cancels.has(cancel)) return;
      requests.send(() => {
        served ??= this.#model.accept(this.#member, { path, token, respond, finish });
        served.received(message);
      });
    };
    this.#cancels.add(cancel);
    if (this.closed) cancel();
    send(request);
    return { done, cancel, send };
  }

  retire(): void {
    this.closed = true;
  }

  close(): void {
    this.closed = true;
    for (const cancel of [...this.#cancels]) cancel();
  }
}
