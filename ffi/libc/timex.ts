/** Whether the kernel's clock follows a time server, adjtimex(2). */
import { dlopen, ptr } from "bun:ffi";
import { timex } from "./layout.ts";

/** sys/timex.h */
const STA_UNSYNC = 0x40;

/** Whether the clock follows a time server, or null if the kernel does not say. */
export function isClockSynchronized(): boolean | null {
  const library = dlopen("libc.so.6", { adjtimex: { args: ["ptr"], returns: "int" } });
  try {
    // modes = 0: only read.
    const clock = Buffer.alloc(timex.SIZE);
    if (library.symbols.adjtimex(ptr(clock)) < 0) return null;
    return (clock.readInt32LE(timex.status) & STA_UNSYNC) === 0;
  } finally {
    library.close();
  }
}
