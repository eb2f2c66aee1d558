/** A slow network in front of one server: a TCP relay on the loopback interface that delays and counts all bytes. */
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import { requireAddress } from "#common/protocol/address.ts";
import { onCleanUp } from "../resources.ts";

/** A limited rate is carried in steps. */
const STEPS_PER_SECOND = 20;

export class DelayRelay {
  /** It may change at any time. */
  roundTripMs = 0;
  /** The rate of each connection in each direction. It may change at any time. */
  bytesPerSecond = Number.POSITIVE_INFINITY;
  /** In both directions. */
  carriedBytes = 0;
  readonly #server = createServer({ noDelay: true, allowHalfOpen: true });
  readonly #sockets = new Set<Socket>();
  #resumed: Promise<void> | null = null;

  /** `target` is HOST:PORT. */
  static async open(target: string): Promise<DelayRelay> {
    const relay = new DelayRelay();
    relay.#server.on("connection", (near) => {
      const far = createConnection({ ...requireAddress(target), noDelay: true, allowHalfOpen: true });
      relay.#carry(near, far);
      relay.#carry(far, near);
    });
    await new Promise<void>((resolve) => relay.#server.listen(0, "127.0.0.1", resolve));
    onCleanUp({ end: () => relay.#close(), endNow: () => relay.#close() });
    return relay;
  }

  get addr(): string {
    return `127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** Delivers no further bytes until the result is called. */
  stall(): () => void {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#resumed = promise;
    return resolve;
  }

  #carry(from: Socket, to: Socket): void {
    let delivered: Promise<unknown> = Promise.resolve();
    const inOrder = (deliver: () => unknown): void => {
      delivered = Promise.all([delivered, this.#resumed, this.roundTripMs > 0 && Bun.sleep(this.roundTripMs / 2)]).then(deliver);
    };
    this.#sockets.add(from.setNoDelay());
    from.on("data", (bytes: Buffer) => {
      this.carriedBytes += bytes.length;
      inOrder(() => this.#write(to, bytes));
    });
    from.on("end", () => inOrder(() => to.end()));
    from.on("error", () => inOrder(() => to.destroy()));
    from.on("close", () => this.#sockets.delete(from));
  }

  async #write(to: Socket, bytes: Buffer): Promise<void> {
    const stepBytes = Math.ceil(this.bytesPerSecond / STEPS_PER_SECOND);
    for (let at = 0; at < bytes.length && to.writable; at += stepBytes) {
      const step = bytes.subarray(at, at + stepBytes);
      if (Number.isFinite(stepBytes)) await Bun.sleep((1_000 * step.length) / this.bytesPerSecond);
      if (to.writable) to.write(step);
    }
  }

  #close(): void {
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
  }
}
