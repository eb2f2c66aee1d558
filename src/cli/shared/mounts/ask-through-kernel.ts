/**
 * Reads a mount's report (client/control/mount-report.ts) through the kernel, which knows the process that serves a mount, and holds the
 * request while that process restarts. A child process makes the call, because a process that waits for a FUSE reply cannot exit.
 */
import { writeSync } from "node:fs";
import { constants } from "node:os";
import { type MountReport, mountReportSchema, REPORT_XATTR } from "#client/control/mount-report.ts";
import { orDefault } from "#common/or-default.ts";
import { detachesChildren } from "#common/process/lifecycle/child-group.ts";
import { CHILD_NAME, sameProgram } from "#common/process/lifecycle/own-command.ts";
import type { MountEntry } from "#common/process/system/mountinfo.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { getxattr } from "#ffi/libc/xattr.ts";

/** A report fits an extended attribute (XATTR_SIZE_MAX). */
const REPORT_MAX_BYTES = 65_536;
/** The timeout equals that of a request on the control socket. */
const RESPONSE_TIMEOUT_MS = 10_000;

/**
 * A mount's report, or why there is none. "dead": no process serves the mount. "silent": no reply in time. "unknown": the mount is too
 * old, or does not admit this user.
 */
export type MountResponse = MountReport | "dead" | "silent" | "unknown";

/** The child. It prints the report, and exits with 0 or the errno. */
export function printReport(hexPath: string): void {
  const value = Buffer.alloc(REPORT_MAX_BYTES);
  const bytes = getxattr(Buffer.from(hexPath, "hex"), REPORT_XATTR, value);
  if (bytes < 0) process.exitCode = -bytes;
  else writeSync(1, value, 0, bytes);
}

const CHILD_OPTIONS = {
  argv0: CHILD_NAME,
  cwd: "/",
  stdin: "ignore",
  stdout: "pipe",
  stderr: "ignore",
  killSignal: "SIGKILL",
} as const;

function commandFor(mount: MountEntry): string[] {
  // In hexadecimal, because an argument cannot carry every byte of a path.
  return [...sameProgram().command, "mount-report", pathBytes(mount.mountpoint).toString("hex")];
}

function responseOf(status: number | null, output: string): MountResponse {
  if (status === null) return "silent";
  if (status === constants.errno.ENOTCONN || status === constants.errno.ECONNABORTED) return "dead";
  return orDefault("unknown", () => mountReportSchema.parse(JSON.parse(output)));
}

export async function askThroughKernel(mount: MountEntry): Promise<MountResponse> {
  const child = Bun.spawn(commandFor(mount), { ...CHILD_OPTIONS, detached: detachesChildren(), timeout: RESPONSE_TIMEOUT_MS });
  const [output] = await Promise.all([child.stdout.text(), child.exited]);
  return responseOf(child.exitCode, output);
}

export function askThroughKernelSync(mount: MountEntry, timeoutMs: number): MountResponse {
  const { exitCode, stdout } = Bun.spawnSync(commandFor(mount), { ...CHILD_OPTIONS, detached: detachesChildren(), timeout: timeoutMs });
  return responseOf(exitCode, stdout.toString());
}
