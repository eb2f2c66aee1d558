/** Lets a process of root keep some privileges as another user (capabilities(7)). */
import { dlopen } from "bun:ffi";

/** linux/capability.h */
export const Capability = { DAC_OVERRIDE: 1, FOWNER: 3, NET_BIND_SERVICE: 10, IPC_LOCK: 14, SYS_RESOURCE: 24 } as const;
const VERSION_3 = 0x20080522;
/** capget(2) fills two structs of three sets each. The first has the capabilities below 32. */
const SET_COUNT = 6;
const PERMITTED = 1;
const INHERITABLE = 2;
/** linux/prctl.h, linux/securebits.h */
const PR_SET_SECUREBITS = 28;
const PR_CAP_AMBIENT = 47;
const PR_CAP_AMBIENT_RAISE = 2;
const SECBIT_NO_SETUID_FIXUP = 4;

/** Makes those of `wanted` that the calling thread has outlast setuid(2) and execve(2). Returns false if the system refuses. */
export function keepCapabilities(wanted: readonly number[]): boolean {
  const { capget, capset, prctl } = dlopen("libc.so.6", {
    capget: { args: ["ptr", "ptr"], returns: "int" },
    capset: { args: ["ptr", "ptr"], returns: "int" },
    prctl: { args: ["int", "u64", "u64", "u64", "u64"], returns: "int" },
  }).symbols;
  const [header, sets] = [Uint32Array.of(VERSION_3, 0), new Uint32Array(SET_COUNT)];
  if (capget(header, sets) !== 0 || prctl(PR_SET_SECUREBITS, SECBIT_NO_SETUID_FIXUP, 0, 0, 0) !== 0) return false;
  const permitted = wanted.filter((capability) => ((sets[PERMITTED] ?? 0) & (1 << capability)) !== 0);
  sets[INHERITABLE] = permitted.reduce((mask, capability) => mask | (1 << capability), 0);
  return capset(header, sets) === 0 && permitted.every((capability) => prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, capability, 0, 0) === 0);
}
