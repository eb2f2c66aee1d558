/** getxattr(2) and lsetxattr(2). */
import { dlopen, FFIType } from "bun:ffi";
import { errno } from "./libc.ts";

const library = dlopen("libc.so.6", {
  getxattr: { args: ["ptr", "ptr", "ptr", "u64"], returns: FFIType.i64_fast },
  lsetxattr: { args: ["ptr", "ptr", "ptr", "u64", "i32"], returns: "i32" },
});

/** Returns the number of bytes that were written to `value`, or -errno. */
export function getxattr(path: Uint8Array, name: string, value: Uint8Array): number {
  const [pathZ, nameZ] = [Buffer.concat([path, Buffer.alloc(1)]), Buffer.from(`${name}\0`)];
  const bytes = Number(library.symbols.getxattr(pathZ, nameZ, value, value.length));
  return bytes < 0 ? -errno() : bytes;
}

/** `value` must not be empty. Returns 0 or -errno. */
export function lsetxattr(path: Uint8Array, name: string, value: Uint8Array): number {
  const [pathZ, nameZ] = [Buffer.concat([path, Buffer.alloc(1)]), Buffer.from(`${name}\0`)];
  return library.symbols.lsetxattr(pathZ, nameZ, value, value.length, 0) < 0 ? -errno() : 0;
}
