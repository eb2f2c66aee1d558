/** Bounds on the work in progress. */
import { Slots } from "#common/async/slots.ts";

/** Concurrent tasks, each of which holds a slot. */
export class Tasks {
  readonly #running = new Set<Promise<unknown>>();

  /** Resolves when the task has started. It must not reject. */
  async add(slots: Slots, task: () => Promise<void>): Promise<void> {
    await slots.take();
    this.#start(slots, task());
  }

  /** Adds a task that adds others with the same slots, and so must not wait for one. Without a free slot, this awaits the task itself. */
  async addOrRun(slots: Slots, task: () => Promise<void>): Promise<void> {
    if (slots.tryTake()) this.#start(slots, task());
    else await task();
  }

  #start(slots: Slots, task: Promise<void>): void {
    const running = task.then(() => {
      this.#running.delete(running);
      slots.give();
    });
    this.#running.add(running);
  }

  async done(): Promise<void> {
    await Promise.all(this.#running);
  }
}

/** Reused buffers of one size, allocated on demand. Other threads can fill them. */
export class Buffers {
  readonly bytes: number;
  readonly #slots: Slots;
  readonly #free: Buffer[] = [];

  constructor(count: number, bytes: number) {
    this.bytes = bytes;
    this.#slots = new Slots(count);
  }

  async take(): Promise<Buffer> {
    await this.#slots.take();
    return this.#free.pop() ?? Buffer.from(new SharedArrayBuffer(this.bytes));
  }

  give(buffer: Buffer): void {
    this.#free.push(buffer);
    this.#slots.give();
  }
}
