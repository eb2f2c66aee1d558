/** Counts each process that a test kills or stops as an injected fault, so that no test needs to declare that. */
import { declareFault } from "./warnings.ts";

/** The original process.kill, for the harness's own clean-up, which is no fault of the test. */
export const signalQuietly = process.kill.bind(process);

export function declareSignalsAsFaults(): void {
  process.kill = (pid, signal) => {
    if (signal === "SIGKILL" || signal === "SIGSTOP") declareFault();
    return signalQuietly(pid, signal);
  };
}
