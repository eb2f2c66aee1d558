/** A semaphore whose waiters are served in order. */
export class Slots {
  #free: number;
  readonly #waiting: (() => void)[] = [];

  constructor(count: number) {
    this.#free = count;
  }

  tryTake(): boolean {
    if (this.#free === 0) return false;
    this.#free--;
    return true;
  }

  /** Rejects with the reason of `stop`, and then holds no slot. */
  async take(stop?: AbortSignal): Promise<void> {
    stop?.throwIfAborted();
    if (!this.tryTake()) await this.#wait(stop);
  }

  /** Call it once for each slot that was taken. */
  readonly give = (): void => {
    const next = this.#waiting.shift();
    if (next === undefined) this.#free++;
    else next();
  };

  #wait(stop: AbortSignal | undefined): Promise<void> {
    return new Promise((resolve, reject) => {
      const enter = (): void => {
        stop?.removeEventListener("abort", leave);
        resolve();
      };
      const leave = (): void => {
        this.#waiting.splice(this.#waiting.indexOf(enter), 1);
        reject(stop?.reason);
      };
      this.#waiting.push(enter);
      stop?.addEventListener("abort", leave, { once: true });
    });
  }
}
