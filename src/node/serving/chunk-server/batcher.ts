/** Joins the questions of one turn of the event loop into batches. */
import { LOOKUP_IDS_MAX } from "#common/protocol/messages/peers.ts";

interface Waiting<Item, Result> extends PromiseWithResolvers<Result> {
  readonly item: Item;
}

export class Batcher<Item, Result> {
  readonly #ask: (items: Item[]) => Promise<readonly Result[]>;
  #waiting: Waiting<Item, Result>[] = [];

  /** `ask` returns one result for each item, in order. If it throws, all of them fail. */
  constructor(ask: (items: Item[]) => Promise<readonly Result[]>) {
    this.#ask = ask;
  }

  ask(item: Item): Promise<Result> {
    const waiting = { item, ...Promise.withResolvers<Result>() };
    if (this.#waiting.push(waiting) === 1) setImmediate(() => this.#flush());
    return waiting.promise;
  }

  #flush(): void {
    while (this.#waiting.length > 0) void this.#send(this.#waiting.splice(0, LOOKUP_IDS_MAX));
  }

  async #send(batch: readonly Waiting<Item, Result>[]): Promise<void> {
    try {
      const results = await this.#ask(batch.map(({ item }) => item));
      for (const [index, { resolve }] of batch.entries()) resolve(results[index] as Result);
    } catch (error) {
      for (const { reject } of batch) reject(error);
    }
  }
}
