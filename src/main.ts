/** The entry point of the binary. cli/commands.ts has the command table. */

import { basename } from "node:path";
import { commandTable } from "#cli/commands.ts";
import { run } from "#cli/program.ts";
import { requireFfi } from "#cli/require-ffi.ts";
import { guardWorkingDirectory } from "#common/process/lifecycle/working-directory.ts";
import { nameProcess } from "#ffi/libc/process-name.ts";
import { forbidDumps } from "#ffi/libc/protect.ts";

requireFfi();
// Most commands hold keys, so disable core dumps where that is permitted. kiseki run holds none, and its command would inherit the limit.
if (process.argv[2] !== "run") forbidDumps();
// A process that was started through /proc/self would otherwise be called "exe", or have a number for its name.
nameProcess(basename(process.argv0));
// Set for some other application, it would also disable the verification of etcd's and the object store's certificates.
delete process.env.NODE_TLS_REJECT_UNAUTHORIZED;
guardWorkingDirectory();
await run(commandTable());
