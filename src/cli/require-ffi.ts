/**
 * Ends the process with one line if a limit on virtual memory has left the runtime no space for its JIT compiler. A binary that is not
 * compiled ahead of time, as on aarch64, then has no FFI. So no file that main.ts imports may open a library while it loads.
 */
import { dlopen } from "bun:ffi";
import { ExitStatus, reportFailure } from "#common/process/failure.ts";
import { ADDRESS_SPACE_KIB, lowLimits } from "#common/process/system/process-limits.ts";
import { HAS_JIT } from "#common/version.ts";

export function requireFfi(): void {
  try {
    if (HAS_JIT) dlopen("libc.so.6", { getpid: { args: [], returns: "int" } });
  } catch (error) {
    const limits = lowLimits();
    if (limits === null) throw error;
    const message = `cannot reserve address space: ${limits}; ulimit -v ${ADDRESS_SPACE_KIB} works`;
    process.exit(reportFailure({ exitStatus: ExitStatus.failure, message }));
  }
}
