/** Implements `kiseki debug`. */
import { constants, existsSync, fstatSync, openSync, readdirSync, readFileSync, readlinkSync, readSync } from "node:fs";
import { release, version } from "node:os";
import { join, resolve } from "node:path";
import { ControlClient } from "#client/control/client.ts";
import { closing } from "#common/closing.ts";
import { messageOf } from "#common/message-of.ts";
import { orDefault } from "#common/or-default.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { VERSION } from "#common/version.ts";
import { findMountIfResponsive } from "../shared/mounts/find-mount.ts";
import { mountpointOf } from "../shared/mounts/mounted-path.ts";
import { isKisekiMount } from "../shared/mounts/mountpoint.ts";
import { nameOfOut, reportOut, STANDARD_OUTPUT, writeOut } from "../shared/output/out-file.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { linesWithoutNames } from "./without-names.ts";

/** Only the log's tail is collected. */
const LOG_MAX_BYTES = 4 * 1024 ** 2;
/** Files in /proc/PID. None of them contains memory or the environment. */
const PROCESS_FILES = ["status", "limits", "io", "smaps_rollup", "sched", "cgroup"];
const STDERR = "2";
const THREAD_FILES = ["comm", "wchan", "syscall", "stack"];

interface DebugOptions {
  readonly out?: string;
  readonly names?: boolean;
  readonly json?: boolean;
}

/** @throws CommandError, and system errors */
export async function debugCommand(text: string, options: DebugOptions): Promise<void> {
  const mountpoint = mountpointOf(text);
  if (!isKisekiMount(mountpoint))
    throw new CommandError(ExitStatus.failure, `${mountpoint}: not a kiseki mount; see: findmnt -t fuse.kiseki`);
  const time = new Date().toISOString().replace(/\.\d+|[:-]/g, "");
  const path = options.out === STANDARD_OUTPUT ? options.out : resolve(options.out ?? `kiseki-debug-${time}.tar.gz`);
  if (path !== STANDARD_OUTPUT && existsSync(path))
    throw new CommandError(ExitStatus.failure, `${path} already exists; give another --out`);
  const entry = findMountIfResponsive(mountpoint)?.entry ?? null;
  const parts = new Map<string, string>([
    ["versions.txt", `kiseki ${VERSION}\nBun ${Bun.version}\nLinux ${release()}\n${version()}\n${readText("/etc/os-release") ?? ""}`],
    ["mount.json", `${JSON.stringify({ ...mountAt(mountpoint), hasProcess: entry !== null }, null, 2)}\n`],
    ["fuse-connections.txt", fuseConnection(mountAt(mountpoint)?.device ?? "")],
  ]);
  if (entry !== null) {
    addProcess(parts, entry.pid);
    await addResponses(parts, entry);
  }
  const directory = `kiseki-debug-${time}`;
  const files: Record<string, string> = {};
  for (const [name, content] of parts) files[`${directory}/${name}`] = options.names === true ? content : linesWithoutNames(content);
  const archive = await new Bun.Archive(files, { compress: "gzip" }).bytes();
  await writeOut(path, archive);
  if (options.json === true) reportOut(path, `${JSON.stringify({ path, files: Object.keys(files) })}\n`);
  else reportOut(path, `kiseki: ${nameOfOut(path)}: ${parts.size} files, ${humanBytes(archive.length)}; review it before you share it\n`);
}

/** The file's text, or null if it is unreadable. */
function readText(path: string): string | null {
  return orDefault(null, () => readFileSync(path, "utf8"));
}

/** The kernel's request queue, from /sys/fs/fuse/connections/N. N is the minor number of the mount's device. */
function fuseConnection(device: string): string {
  const directory = join("/sys/fs/fuse/connections", device.split(":")[1] ?? "");
  return ["waiting", "max_background", "congestion_threshold"]
    .map((name) => `${name} ${readText(join(directory, name))?.trim() ?? "?"}\n`)
    .join("");
}

function addProcess(parts: Map<string, string>, pid: number): void {
  for (const name of PROCESS_FILES) {
    const text = readText(`/proc/${pid}/${name}`);
    if (text !== null) parts.set(`process/${name}.txt`, text);
  }
  let stacks = "";
  for (const thread of listed(`/proc/${pid}/task`)) {
    stacks += `thread ${thread}\n`;
    for (const name of THREAD_FILES)
      stacks += `  ${name}: ${readText(`/proc/${pid}/task/${thread}/${name}`)?.trim().replaceAll("\n", "\n    ") ?? "?"}\n`;
  }
  parts.set("process/stacks.txt", stacks);
  const log = logOf(pid);
  if (log !== null) parts.set("mount.log", log);
}

function listed(directory: string): string[] {
  return orDefault([], () => readdirSync(directory));
}

/**
 * The tail of the JSON log that the process appends to. Its other files are never read: cache files hold user data, which may also be JSON
 * lines.
 */
function logOf(pid: number): string | null {
  for (const fd of listed(`/proc/${pid}/fd`)) {
    try {
      if (fd !== STDERR && !isAppendedTo(pid, fd)) continue;
      const path = readlinkSync(`/proc/${pid}/fd/${fd}`);
      if (!path.startsWith("/") || path.startsWith("/dev/") || path.startsWith("/proc/")) continue;
      const end = readEnd(path);
      const last = end.trimEnd().split("\n").at(-1) ?? "";
      if (last.startsWith('{"level":')) return end;
    } catch {
      // A socket, or closed meanwhile.
    }
  }
  return null;
}

/** @throws the system's error */
function isAppendedTo(pid: number, fd: string): boolean {
  const flags = /^flags:\s*([0-7]+)$/m.exec(readFileSync(`/proc/${pid}/fdinfo/${fd}`, "latin1"))?.[1] ?? "0";
  return (Number.parseInt(flags, 8) & constants.O_APPEND) !== 0;
}

function readEnd(path: string): string {
  using file = closing(openSync(path, "r"));
  const stat = fstatSync(file.fd);
  if (!stat.isFile()) return "";
  const bytes = Buffer.alloc(Math.min(stat.size, LOG_MAX_BYTES));
  const length = readSync(file.fd, bytes, 0, bytes.length, stat.size - bytes.length);
  return bytes.toString("utf8", 0, length);
}

/** Adds the mount's own reports. A failure to respond is recorded too. */
async function addResponses(parts: Map<string, string>, { control }: RuntimeEntry): Promise<void> {
  if (control === null) return;
  const client = new ControlClient(control);
  const questions: readonly (readonly [string, () => Promise<string>])[] = [
    ["stats.json", async () => JSON.stringify(await client.stats())],
    ["activity.json", async () => JSON.stringify(await client.activity())],
    ["metrics.txt", () => client.metrics()],
  ];
  for (const [name, ask] of questions) parts.set(name, await ask().catch((error: unknown) => `no response: ${messageOf(error)}\n`));
}
