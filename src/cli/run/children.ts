/** The child processes of kiseki run, including the orphans that it adopts as a subreaper. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { constants } from "node:os";
import { orDefault } from "#common/or-default.ts";
import { REALTIME_SIGNALS } from "#common/process/lifecycle/stop-signal.ts";
import { procStat } from "#common/process/system/proc-files.ts";
import { HIDDEN, startTicksOf } from "#common/process/system/start-ticks.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { ignoreSignals } from "#ffi/libc/ignore-signals.ts";
import { reapChild, spawn } from "#ffi/libc/spawn.ts";
import { ownStrings } from "./inheritance.ts";

/** Polled, because on kernels without pidfd the runtime needs SIGCHLD for itself. */
export const CHILD_POLL_MS = 50;
/** glibc's two internal signals, which its posix_spawn leaves ignored (nptl(7)). */
const NPTL_SIGNALS = [32, 33];
/** The runtime ignores these signals; a command expects their default action. */
const RUNTIME_IGNORES = [constants.signals.SIGPIPE, constants.signals.SIGXFSZ, ...NPTL_SIGNALS];
/** A mount's own processes are adopted too after a crash of one of them. They are not the command's. */
const MOUNT_COMMANDS = ["mount-process", "mount-keeper", "mount-lister", "mount-probe", "mount-path-check"];
/** These outlive a command on purpose, and write to no mount. */
const DAEMON_COMMANDS = [...MOUNT_COMMANDS, "stage-process", "snapshot-guard"];

export interface ProcessInfo {
  readonly pid: number;
  readonly name: string;
  readonly parent: number;
  readonly group: number;
}

export const named = ({ pid, name }: ProcessInfo): string => `process ${pid} (${name})`;

let defaulted = RUNTIME_IGNORES;

/** Real-time signals cannot be forwarded, but one to the whole job must not end kiseki run. Its children get their former action. */
export function outlastRealtimeSignals(): void {
  defaulted = [...RUNTIME_IGNORES, ...ignoreSignals(REALTIME_SIGNALS)];
}

/** Starts a command as execvp(3) would, and returns its pid. @throws LibcError */
export function startChild(argv: readonly Uint8Array[]): number {
  const options = { env: ownStrings("environ"), defaulted };
  try {
    return spawn({ ...options, argv });
  } catch (error) {
    if (!(error instanceof LibcError) || error.errno !== constants.errno.ENOEXEC) throw error;
    // A script without a #! line.
    const shell = ["/bin/sh", "-c", 'exec "$@"', "sh"].map((word) => Buffer.from(word));
    return spawn({ ...options, argv: [...shell, ...argv] });
  }
}

/** Returns the exit status of `pid`. Reaps every other child meanwhile, so that a long job collects no zombies. */
export async function waitForChild(pid: number): Promise<number> {
  for (;;) {
    const child = reapChild();
    if (child === null) await Bun.sleep(CHILD_POLL_MS);
    else if (child.pid === pid) return child.status;
  }
}

/** A process's name, parent and group, or null if it has exited. */
export function processInfo(pid: number): ProcessInfo | null {
  const stat = procStat(pid);
  return stat === null || stat.state === "Z" ? null : { pid, name: stat.name, parent: stat.parent, group: stat.group };
}

export const isMountProcess = (pid: number): boolean => runsOneOf(pid, MOUNT_COMMANDS);

function runsOneOf(pid: number, commands: readonly string[]): boolean {
  return orDefault(false, () => commands.includes(readFileSync(`/proc/${pid}/cmdline`, "latin1").split("\0")[1] ?? ""));
}

/** The children of this process that hidepid hides: set-id and other non-dumpable programs. */
function hiddenChildren(): ProcessInfo[] {
  const path = `/proc/self/task/${process.pid}/children`;
  // The file needs CONFIG_PROC_CHILDREN.
  const pids = existsSync(path) ? (readFileSync(path, "latin1").match(/\d+/g) ?? []).map(Number) : [];
  return pids.filter((pid) => startTicksOf(pid) === HIDDEN).map((pid) => ({ pid, name: "hidden", parent: process.pid, group: 0 }));
}

/** The live descendants of this process, parents first, without `excluded`, mounts and staging daemons. */
export function descendants(excluded: readonly (number | null | undefined)[]): ProcessInfo[] {
  const visible = readdirSync("/proc").flatMap((name) => (/^\d+$/.test(name) ? (processInfo(Number(name)) ?? []) : []));
  const all = [...visible, ...hiddenChildren()];
  const byParent = Map.groupBy(all, ({ parent }) => parent);
  const below = (parent: number): ProcessInfo[] =>
    (byParent.get(parent) ?? [])
      .filter(({ pid }) => !excluded.includes(pid) && !runsOneOf(pid, DAEMON_COMMANDS))
      .flatMap((it) => [it, ...below(it.pid)]);
  return below(process.pid);
}
