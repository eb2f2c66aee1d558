/** Finds the epoll descriptor of this thread's event loop, so that the thread can poll(2) it together with other descriptors. */

import { readdirSync } from "node:fs";
import { unwatch } from "#ffi/libc/epoll.ts";

/**
 * Each event loop has an epoll descriptor. Ours is the one that watches a newly created socket. /proc/self/fdinfo would show that too, but
 * before Linux 5.14 only root can read it in a process that forbids core dumps. Returns null without /proc or Unix sockets.
 */
export function findEventLoopFd(): number | null {
  try {
    // An abstract address needs no directory and no network.
    using listener = Bun.listen({ unix: `\0kiseki-${crypto.randomUUID()}`, socket: { data: () => undefined } });
    // Bun has it; its types do not.
    const { fd } = listener as unknown as { fd: number };
    const descriptors = readdirSync("/proc/self/fd").map(Number);
    return descriptors.find((candidate) => unwatch(candidate, fd)) ?? null;
  } catch {
    return null;
  }
}
