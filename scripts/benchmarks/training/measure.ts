/** Runs one round of a workload, and accounts for its time, CPU, traffic and memory. */
import { readdirSync, readFileSync } from "node:fs";
import type { Subject } from "./subjects.ts";
import { outputOf } from "./tools.ts";

export const CLIENT_MAIN_THREAD = "client main";

export interface Sample {
  readonly seconds: number;
  /** By role and thread name. Threads of one name are added up. */
  readonly cpuSeconds: Readonly<Record<string, number>>;
  /** Sent by the node, including metadata and TLS. null: there is no node. */
  readonly fetchedBytes: number | null;
  /** Left out of L2 since the client mounted, in whole blocks. null: there is no L2. */
  readonly droppedBytes: number | null;
  /** The client's peak resident set since it mounted. null: there is no client. */
  readonly clientPeakBytes: number | null;
}

type ThreadTimes = Map<string, { name: string; seconds: number }>;

function threadTimes({ pids }: Subject): ThreadTimes {
  const times: ThreadTimes = new Map();
  for (const [role, pid] of Object.entries(pids)) {
    for (const thread of readdirSync(`/proc/${pid}/task`)) {
      try {
        const read = (file: string): string => readFileSync(`/proc/${pid}/task/${thread}/${file}`, "utf8").trim();
        const name = Number(thread) === pid ? "main" : read("comm").replace(/[\s\d]+$/, "");
        times.set(thread, { name: `${role} ${name}`, seconds: Number(read("schedstat").split(" ")[0]) / 1e9 });
      } catch {
        // The thread has exited.
      }
    }
  }
  return times;
}

/** The kernel's count for the open TCP sockets of a process. Unlike kiseki's own counters, it means the same in every release. */
function sentBytes(pid: number): number {
  const sockets = outputOf(["ss", "--tcp", "--info", "--numeric", "--processes", "--oneline"]).split("\n");
  return sockets
    .filter((line) => line.includes(`pid=${pid},`))
    .reduce((sum, line) => sum + Number(/bytes_acked:(\d+)/.exec(line)?.[1] ?? 0), 0);
}

function peakBytes(pid: number): number {
  return 1024 * Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]);
}

/** @throws Error if the workload fails */
export function measure(subject: Subject, command: string[]): Sample {
  const { node, client } = subject.pids;
  const sentBefore = node === undefined ? 0 : sentBytes(node);
  const before = threadTimes(subject);
  const { exitCode, stdout, stderr, resourceUsage } = Bun.spawnSync(command);
  if (exitCode !== 0) throw new Error(`${subject.name}: the workload failed: ${stdout}${stderr}`);
  const cpuSeconds: Record<string, number> = { application: Number(resourceUsage.cpuTime.total) / 1e6 };
  for (const [thread, { name, seconds }] of threadTimes(subject)) {
    cpuSeconds[name] = (cpuSeconds[name] ?? 0) + seconds - (before.get(thread)?.seconds ?? 0);
  }
  return {
    seconds: (JSON.parse(stdout.toString()) as { s: number }).s,
    cpuSeconds,
    fetchedBytes: node === undefined ? null : sentBytes(node) - sentBefore,
    droppedBytes: subject.droppedBytes(),
    clientPeakBytes: client === undefined ? null : peakBytes(client),
  };
}
