/** Detects the order in which an application reads a directory's subdirectories, for directories.ts. */
import type { Name } from "../posix/vfs.ts";
import { FileType } from "../records/inode-record.ts";
import { LIMITS } from "./limits.ts";

/** An order of a directory's subdirectories. */
class Order {
  readonly numbers: readonly number[];
  readonly #at = new Map<number, number>();

  constructor(numbers: readonly number[]) {
    this.numbers = numbers;
    for (const [at, number] of numbers.entries()) this.#at.set(number, at);
  }

  /** The position after `number`; 0 if it is not in the list. */
  next(number: number): number {
    return (this.#at.get(number) ?? -1) + 1;
  }
}

/** The progress of a walk through one directory's subdirectories. */
export class DirectoryWalk {
  readonly #listed: Order;
  readonly #byName: Order;
  #order: Order;
  #last = 0;
  #reads = 0;
  /** How many directories to prefetch. */
  window: number = LIMITS.directories.windowMin;

  constructor(entries: Iterable<[Name, { readonly number: number; readonly type: number }]>) {
    const subdirectories = [...entries].filter(([, { type }]) => type === FileType.DIRECTORY);
    this.#listed = new Order(subdirectories.map(([, { number }]) => number));
    // Names hold one character per byte: this is the order of ls, of tar --sort=name, of git's index.
    subdirectories.sort(([a], [b]) => (a < b ? -1 : 1));
    this.#byName = new Order(subdirectories.map(([, { number }]) => number));
    this.#order = this.#listed;
  }

  /** Records a read of a subdirectory. */
  read(number: number, wasPrefetched: boolean): void {
    if (number === this.#last) return;
    this.#reads++;
    const { windowMin, windowMax } = LIMITS.directories;
    this.window = wasPrefetched ? Math.min(2 * this.window, windowMax) : windowMin;
    // The detected order comes first, because any two names may also be neighbours in the other one.
    const orders = [this.#order, this.#listed, this.#byName];
    this.#order = orders.find((order) => order.numbers[order.next(this.#last)] === number) ?? this.#order;
    this.#last = number;
  }

  get isNew(): boolean {
    return this.#reads === 0;
  }

  /** The application has read more than one subdirectory. */
  get isWalk(): boolean {
    return this.#reads > 1;
  }

  /** The subdirectories after `number` in the detected order; all of them for 0. */
  *after(number: number): Generator<number> {
    const { numbers } = this.#order;
    for (let i = number === 0 ? 0 : this.#order.next(number); i < numbers.length; i++) yield numbers[i] as number;
  }
}
