/** Runs asynchronous steps one at a time, in the order of their calls. */
export class Serial {
  #last: Promise<unknown> = Promise.resolve();

  run<T>(step: () => Promise<T>): Promise<T> {
    const result = this.#last.then(step);
    this.#last = result.catch(() => undefined);
    return result;
  }
}

/** A Serial for each key. Steps of different keys run concurrently, and an idle key takes no memory. */
export class KeyedSerial {
  readonly #queues = new Map<string, { readonly serial: Serial; steps: number }>();

  async run<T>(key: string, step: () => Promise<T>): Promise<T> {
    const queue = this.#queues.getOrInsertComputed(key, () => ({ serial: new Serial(), steps: 0 }));
    queue.steps++;
    try {
      return await queue.serial.run(step);
    } finally {
      if (--queue.steps === 0) this.#queues.delete(key);
    }
  }
}
