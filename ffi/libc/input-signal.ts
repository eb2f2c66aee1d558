/** Signal-driven I/O: SIGIO to the main thread when a descriptor gets input. See F_SETOWN_EX in fcntl(2). */
import { dlopen } from "bun:ffi";
import { ioctl } from "./libc.ts";

/** asm-generic/fcntl.h, asm-generic/ioctls.h */
const F_SETOWN_EX = 15;
const F_OWNER_TID = 0;
const FIOASYNC = 0x5452;

const { fcntl } = dlopen("libc.so.6", { fcntl: { args: ["int", "int", "ptr"], returns: "int" } }).symbols;

/** Returns false if the descriptor cannot signal. The setting belongs to the open file description, which other processes may share. */
export function startInputSignal(fd: number): boolean {
  // struct f_owner_ex: int type, pid_t pid. The main thread's id is the pid.
  return fcntl(fd, F_SETOWN_EX, Int32Array.of(F_OWNER_TID, process.pid)) === 0 && setAsync(fd, 1);
}

export function stopInputSignal(fd: number): void {
  setAsync(fd, 0);
}

function setAsync(fd: number, isOn: 0 | 1): boolean {
  return ioctl(fd, FIOASYNC, new Uint8Array(Int32Array.of(isOn).buffer)) === 0;
}
