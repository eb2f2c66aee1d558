/** Runs one call of a local tree at a time, for local-threads.ts. */
import { type ArgumentsOf, type CallName, callHere } from "./local-calls.ts";

export interface CallRequest {
  readonly name: CallName;
  readonly args: ArgumentsOf<CallName>;
}

/** A Worker's response. The first has no request, and says that the Worker is ready. */
export type CallResponse = { readonly result: unknown } | { readonly errno: number | undefined; readonly message: string };

declare const self: Worker & { onmessage: ((event: MessageEvent<CallRequest>) => void) | null };

function respond({ name, args }: CallRequest): CallResponse {
  try {
    return { result: callHere(name, args) };
  } catch (error) {
    const { errno, message } = error as NodeJS.ErrnoException;
    return { errno, message };
  }
}

self.onmessage = ({ data }) => self.postMessage(respond(data));
self.postMessage({ result: null } satisfies CallResponse);
