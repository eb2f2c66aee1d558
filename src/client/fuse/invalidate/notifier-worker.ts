/**
 * The Worker for the system calls that can block on the request loop: writing a notification to the FUSE device, and unmounting. It
 * loads no library: the main thread passes the addresses of libc functions.
 */
import { CFunction, type Pointer, ptr } from "bun:ffi";
import { readlinkSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";
import { FUSE_NOTIFY_STORE, fuse_out_header } from "#ffi/libfuse3/kernel.ts";

/** Words that both threads use during a batch. */
export interface Progress {
  /** The index of the notification that is being written; -1: none. */
  readonly current: Int32Array;
  /** The number of notifications. The main thread lowers it to cancel the rest. */
  readonly count: Int32Array;
}

/** Main thread to Worker. */
export type NotifierRequest =
  | { kind: "start"; write: number; writev: number; umount2: number; fd: number; shared: SharedArrayBuffer; progress: Progress }
  /** Write the consecutive notifications in the shared memory. */
  | { kind: "notify" }
  | { kind: "unmount"; mountpoint: string; flags: number };

/** Worker to main thread, one for each request. "failed": the Worker has died. `task`: its directory in /proc. */
export type NotifierResponse =
  { kind: "ready"; task: string | null } | { kind: "notified" } | { kind: "unmounted"; ok: boolean } | { kind: "failed" };

declare const self: Worker & { onmessage: ((event: MessageEvent<NotifierRequest>) => void) | null };

type Write = (fd: number, bytes: Uint8Array, length: number) => number | bigint;
type Writev = (fd: number, vectors: BigUint64Array, count: number) => number | bigint;
type Umount2 = (target: Uint8Array, flags: number) => number;

let writeCall: Write | null = null;
let writevCall: Writev | null = null;
let umountCall: Umount2 | null = null;
let device = -1;
let progress: Progress | null = null;
let memory: Uint8Array = new Uint8Array(0);

/** Clears the code of a notification that fails: the kernel had nothing cached, or the mount is gone. */
function notify({ current, count }: Progress): void {
  const view = new DataView(memory.buffer);
  let at = 0;
  for (let i = 0; i < Atomics.load(count, 0); i++) {
    Atomics.store(current, 0, i);
    const length = view.getUint32(at + fuse_out_header.len, true);
    if (view.getInt32(at + fuse_out_header.error, true) === FUSE_NOTIFY_STORE) writeWithoutLastByte(at, length);
    else if (Number(writeCall?.(device, memory.subarray(at, at + length), length)) < 0) view.setInt32(at + fuse_out_header.error, 0, true);
    at += length;
  }
  Atomics.store(current, 0, -1);
}

/** The last byte is given at address 0, so the kernel stops there with EFAULT: see putSize. */
function writeWithoutLastByte(at: number, length: number): void {
  writevCall?.(device, BigUint64Array.of(BigInt(ptr(memory, at)), BigInt(length - 1), 0n, 1n), 2);
}

function ownTask(): string | null {
  return orDefault(null, () => readlinkSync("/proc/thread-self"));
}

function handle(request: NotifierRequest): NotifierResponse {
  switch (request.kind) {
    case "start":
      writeCall = CFunction({ ptr: request.write as Pointer, args: ["int", "ptr", "u64"], returns: "i64" }) as unknown as Write;
      writevCall = CFunction({ ptr: request.writev as Pointer, args: ["int", "ptr", "int"], returns: "i64" }) as unknown as Writev;
      umountCall = CFunction({ ptr: request.umount2 as Pointer, args: ["ptr", "int"], returns: "int" }) as unknown as Umount2;
      device = request.fd;
      memory = new Uint8Array(request.shared);
      progress = request.progress;
      return { kind: "ready", task: ownTask() };
    case "notify":
      if (progress !== null) notify(progress);
      return { kind: "notified" };
    case "unmount":
      return { kind: "unmounted", ok: umountCall?.(Buffer.from(`${request.mountpoint}\0`), request.flags) === 0 };
  }
}

self.onmessage = (event) => {
  self.postMessage(handle(event.data));
};
