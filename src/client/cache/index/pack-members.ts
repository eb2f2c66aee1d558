/** The slots of the chunks in each pack (../disk/pack-format.ts). A pack is named by a number, and exists while it has a member. */
import { randomInt } from "node:crypto";

/** The pack of a chunk that has its own file. */
export const NO_PACK = 0;
/** A number is stored in a signed word. */
const NUMBER_MAX = 2 ** 31 - 1;

export class PackMembers {
  readonly #slots = new Map<number, number[]>();
  /** The last pack number. It starts at random, because a pool can contain packs that an earlier release has dropped from the index. */
  #lastNumber = randomInt(NUMBER_MAX);

  /** A number that no pack has. */
  newNumber(): number {
    do this.#lastNumber = (this.#lastNumber % NUMBER_MAX) + 1;
    while (this.#slots.has(this.#lastNumber));
    return this.#lastNumber;
  }

  /** The slots of a pack's chunks, as a copy. */
  of(pack: number): number[] {
    return this.#slots.get(pack)?.slice() ?? [];
  }

  add(pack: number, slot: number): void {
    this.#slots.getOrInsert(pack, []).push(slot);
  }

  remove(pack: number, slot: number): void {
    const slots = this.#slots.get(pack) ?? [];
    slots.splice(slots.indexOf(slot), 1);
    if (slots.length === 0) this.#slots.delete(pack);
  }
}
