/** Replies with EIO in place of a mount process that has died. */
import { read, setNonBlocking, write } from "../../../ffi/libc/libc.ts";
import { MappedMemory } from "../../../ffi/libc/memory.ts";
import { fuse_in_header } from "../../../ffi/libfuse3/kernel.ts";
import { failedResponse } from "../../mount/invalidate/notifications.ts";
import { MIB } from "../../protocol/limits.ts";

/** Largest gap between consecutively read request ids: the kernel counts in twos, and queues at most a few thousand. */
const UNNOTED_NUMBERS = 8_192;
/** The kernel refuses a buffer that the largest write would not fit. */
const REQUEST_BUFFER_BYTES = 2 * MIB;

/**
 * Fails the requests that the process had read. The kernel refuses these replies for requests that already have one, or that are still unread.
 * @param last the last request that it has noted. It may have died between reading another and noting it
 */
export function failReadRequests(device: number, unreplied: readonly number[], last: number): void {
  for (const unique of unreplied) write(device, failedResponse(unique));
  for (let unique = Math.max(1, last - UNNOTED_NUMBERS); unique <= last + UNNOTED_NUMBERS; unique++) write(device, failedResponse(unique));
}

/** Reads and fails the requests that wait in the kernel, until `deadlineMs` at most. */
export function failQueuedRequests(device: number, deadlineMs: number): void {
  using request = new MappedMemory(REQUEST_BUFFER_BYTES);
  setNonBlocking(device);
  while (performance.now() < deadlineMs && read(device, request.address, request.length) > 0) {
    write(device, failedResponse(Number(request.view.getBigUint64(fuse_in_header.unique, true))));
  }
}
