/** Calls in both directions between a node and one of its chunk servers. They arrive in the order in which they were made. */
import { messageOf } from "#common/message-of.ts";
import { NodeError, type NodeErrorCode } from "#common/protocol/errors.ts";

/** Carries structured clones, in order. */
export interface Channel {
  /** Never blocks or throws. A message to a process that has ended is dropped. */
  send(message: unknown): void;
  subscribe(onMessage: (message: unknown) => void): void;
}

/** An interface of functions whose arguments and results can be cloned. */
type Functions<T> = { [Name in keyof T]: (...args: never[]) => unknown };

type Message =
  /** `id` is null if no result is wanted. */
  | { readonly kind: "call"; readonly id: number | null; readonly name: string; readonly args: unknown[] }
  | { readonly kind: "result"; readonly id: number; readonly value: unknown }
  | { readonly kind: "error"; readonly id: number; readonly code: NodeErrorCode; readonly message: string };

export class Calls<Remote extends Functions<Remote>, Own extends Functions<Own>> {
  readonly #channel: Channel;
  readonly #own: Own;
  readonly #pending = new Map<number, PromiseWithResolvers<unknown>>();
  /** The messages of one task are sent together. */
  #outbox: Message[] = [];
  #lastId = 0;
  #isClosed = false;

  /** `own` has the functions that the other side may call. */
  constructor(channel: Channel, own: Own) {
    this.#channel = channel;
    this.#own = own;
    channel.subscribe((messages) => {
      for (const message of messages as Message[]) if (!this.#isClosed) this.#receive(message);
    });
  }

  /** Waits for as long as the other side is frozen. @throws NodeError: the function's own, "io" for its other errors, or "shutting_down" */
  call<Name extends keyof Remote & string>(name: Name, ...args: Parameters<Remote[Name]>): Promise<Awaited<ReturnType<Remote[Name]>>> {
    if (this.#isClosed) return Promise.reject(closed());
    const result = Promise.withResolvers<unknown>();
    this.#pending.set(++this.#lastId, result);
    this.#send({ kind: "call", id: this.#lastId, name, args });
    return result.promise as Promise<Awaited<ReturnType<Remote[Name]>>>;
  }

  /** A call without a result. */
  tell<Name extends keyof Remote & string>(name: Name, ...args: Parameters<Remote[Name]>): void {
    this.#send({ kind: "call", id: null, name, args });
  }

  /** The other side has ended. */
  close(): void {
    this.#isClosed = true;
    for (const { reject } of this.#pending.values()) reject(closed());
    this.#pending.clear();
  }

  #send(message: Message): void {
    if (this.#isClosed || this.#outbox.push(message) > 1) return;
    queueMicrotask(() => {
      const messages = this.#outbox;
      this.#outbox = [];
      this.#channel.send(messages);
    });
  }

  #receive(message: Message): void {
    if (message.kind === "call") {
      void this.#serve(message);
      return;
    }
    const result = this.#pending.get(message.id);
    this.#pending.delete(message.id);
    if (message.kind === "result") result?.resolve(message.value);
    else result?.reject(new NodeError(message.code, message.message));
  }

  async #serve({ id, name, args }: Extract<Message, { kind: "call" }>): Promise<void> {
    try {
      const value = await this.#own[name as keyof Own](...(args as never[]));
      if (id !== null) this.#send({ kind: "result", id, value });
    } catch (error) {
      if (id === null) throw error;
      this.#send({ kind: "error", id, code: error instanceof NodeError ? error.code : "io", message: messageOf(error) });
    }
  }
}

function closed(): NodeError {
  return new NodeError("shutting_down", "the process has ended");
}
