/** Polls the node for the tenant's keys, to detect revocation and rotation. */
import type { WrappedKey } from "#client/crypto/key-ring.ts";
import { NodeError } from "#common/protocol/errors.ts";

export interface KeySource {
  call(op: "keyList", request: Record<string, never>, options: { timeoutMs: number }): Promise<{ response: { keys: WrappedKey[] } }>;
}

export class KeyHealth implements Disposable {
  readonly #timer: ReturnType<typeof setInterval>;
  #asking = false;

  /** `onKeys` gets the current keys. `onRevoked` is called, possibly more than once, when the node reports them destroyed. */
  constructor(node: KeySource, intervalMs: number, onKeys: (keys: readonly WrappedKey[]) => void, onRevoked: () => void) {
    const ask = async (): Promise<void> => {
      try {
        onKeys((await node.call("keyList", {}, { timeoutMs: intervalMs })).response.keys);
      } catch (error) {
        if (error instanceof NodeError && error.code === "key_revoked") onRevoked();
      }
    };
    this.#timer = setInterval(() => {
      if (this.#asking) return;
      this.#asking = true;
      void ask().finally(() => {
        this.#asking = false;
      });
    }, intervalMs);
    this.#timer.unref();
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  [Symbol.dispose](): void {
    this.stop();
  }
}
