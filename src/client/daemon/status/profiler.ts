/** Profiles a mount's requests by operation, process and file, in bounded memory. */
import { readFileSync } from "node:fs";
import type { ProfileRow } from "#client/control/mount-view.ts";
import type { RequestWatch, WatchedRequest } from "#client/fuse/loop/request-watch.ts";
import { orDefault } from "#common/or-default.ts";
import { procStatus } from "#common/process/system/proc-files.ts";

/** Limit on distinct processes and files. Requests of further ones count only by operation. */
const KEYS_MAX = 16_384;

class Sum implements ProfileRow {
  requests = 0;
  seconds = 0;
  maxSeconds = 0;
  errors = 0;
  bytes = 0;

  add({ ms, error, bytes }: WatchedRequest): void {
    this.requests++;
    this.seconds += ms / 1_000;
    this.maxSeconds = Math.max(this.maxSeconds, ms / 1_000);
    if (error !== null) this.errors++;
    this.bytes += bytes;
  }
}

export interface Sums {
  readonly operations: ReadonlyMap<string, ProfileRow>;
  readonly processes: ReadonlyMap<number, ProfileRow & { readonly command: string | null }>;
  readonly files: ReadonlyMap<number, ProfileRow>;
}

/** Watches for `ms`. */
export async function watchRequests(watch: RequestWatch, ms: number): Promise<Sums> {
  const operations = new Map<string, Sum>();
  const processes = new Map<number, Sum & { command: string | null }>();
  const files = new Map<number, Sum>();
  /** Thread id to process id. */
  const owners = new Map<number, number>();
  const count = (request: WatchedRequest): void => {
    add(operations, request.operation, request, () => new Sum());
    add(files, request.ino, request, () => new Sum());
    // Resolve it now: many processes live for only milliseconds.
    let owner = owners.get(request.pid);
    if (owner === undefined) {
      owner = processOf(request.pid);
      if (owners.size < KEYS_MAX) owners.set(request.pid, owner);
    }
    add(processes, owner, request, () => Object.assign(new Sum(), { command: commandOf(owner) }));
  };
  watch.watchers.add(count);
  await Bun.sleep(ms);
  watch.watchers.delete(count);
  return { operations, processes, files };
}

function add<K, S extends Sum>(sums: Map<K, S>, key: K, request: WatchedRequest, make: () => S): void {
  let sum = sums.get(key);
  if (sum === undefined) {
    if (sums.size >= KEYS_MAX) return;
    sum = make();
    sums.set(key, sum);
  }
  sum.add(request);
}

/** The process of a thread. FUSE requests carry thread ids. */
export function processOf(thread: number): number {
  // A thread that has ended, or is in another pid namespace, stands for itself.
  return thread === 0 ? 0 : Number(procStatus(thread)?.("Tgid")[0] ?? thread);
}

/** The command name, without arguments. */
export function commandOf(pid: number): string | null {
  if (pid === 0) return "(kernel or other pid namespace)";
  return orDefault(null, () => readFileSync(`/proc/${pid}/comm`, "utf8").trimEnd());
}
