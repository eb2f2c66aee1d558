/** Replies with EIO in place of a mount process that has died. */

import { failedResponse, resendNotification } from "#client/fuse/invalidate/notifications.ts";
import { RequestReader } from "#client/fuse/wire/requests.ts";
import { read, setNonBlocking, write } from "#ffi/libc/libc.ts";
import { fuse_in_header, fuse_out_header } from "#ffi/libfuse3/kernel.ts";
import type { IdSpan } from "./request-table.ts";

/** Largest gap between consecutively read request ids: the kernel counts in twos, and queues at most a few thousand. */
const UNNOTED_NUMBERS = 8_192;

/**
 * Fails the requests that the process had read. The kernel refuses these replies for requests that already have one, or that are still unread.
 * @param recent the last requests that it has noted. It may have died between reading another and noting it
 */
export function failReadRequests(device: number, unreplied: readonly number[], recent: readonly IdSpan[]): void {
  for (const unique of unreplied) write(device, failedResponse(unique));
  for (const [first, last] of recent)
    for (let unique = Math.max(1, first - UNNOTED_NUMBERS); unique <= last + UNNOTED_NUMBERS; unique++)
      write(device, failedResponse(unique));
}

/** Reads and fails the requests that wait in the kernel, until `deadlineMs` at most. Since Linux 6.9 also those that were read before. */
export function failQueuedRequests(device: number, deadlineMs: number): void {
  using request = new RequestReader();
  const { address, length, bytes } = request.memory;
  const response = failedResponse(0);
  setNonBlocking(device);
  write(device, resendNotification());
  while (performance.now() < deadlineMs && read(device, address, length) > 0) {
    // The id of a resent request has its highest bit set, which a number cannot hold.
    bytes.copy(response, fuse_out_header.unique, fuse_in_header.unique, fuse_in_header.nodeid);
    write(device, response);
  }
}
