/**
 * Runs a command without CAP_IPC_LOCK, so memory that root pins counts against RLIMIT_MEMLOCK as it does for other users.
 * See capabilities(7) and prctl(2). Usage: without-ipc-lock PROGRAM [ARGUMENT...]
 */
import { dlopen } from "bun:ffi";

const PR_CAPBSET_DROP = 24;
const CAP_IPC_LOCK = 14;

const { prctl } = dlopen("libc.so.6", { prctl: { args: ["int", "u64", "u64", "u64", "u64"], returns: "int" } }).symbols;
if (prctl(PR_CAPBSET_DROP, CAP_IPC_LOCK, 0, 0, 0) !== 0) throw new Error("prctl failed");
const { exitCode } = Bun.spawnSync(process.argv.slice(2), { stdio: ["ignore", "inherit", "inherit"] });
process.exit(exitCode);
