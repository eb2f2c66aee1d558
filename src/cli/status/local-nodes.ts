/** Finds the storage nodes on this machine in /proc, and queries the control sockets in their data directories. */

import { existsSync, readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import { resolve } from "node:path";
import { expandHome } from "#common/config/syntax/accounts.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { isAtLeast } from "#common/process/system/kernel-features.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import type { Membership } from "#node/monitoring/node-view.ts";
import type { ServerStatus } from "#node/monitoring/server-view.ts";

/** A node responds within milliseconds, unless its disk hangs. */
const RESPONSE_TIMEOUT_MS = 5_000;

type NodeReport = ResponseOf<"nodeStatus"> & {
  readonly address: string;
  readonly version: string;
  readonly cluster?: Membership | null;
  readonly chunkServers?: readonly ServerStatus[];
};

export interface LocalNode {
  readonly pid: number;
  readonly dataDir: string;
  /** The node's status. "silent": the node does not respond. "older": it is older than the release before this one. */
  readonly told: NodeReport | "silent" | "older";
}

/** This user's nodes, or all nodes for root. */
export async function localNodes(): Promise<LocalNode[]> {
  const pids = readdirSync("/proc").filter((name) => /^\d+$/.test(name));
  const found = pids.flatMap((pid) => dataDirOf(pid) ?? []);
  return await Promise.all(found.map(async ({ pid, dataDir, seenAt }) => ({ pid, dataDir, told: await ask(seenAt) })));
}

/** The data directory of a process, or null if the process is not a node, or belongs to another user. */
function dataDirOf(pid: string): { pid: number; dataDir: string; seenAt: string } | null {
  try {
    const words = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0");
    const own = process.geteuid?.();
    if (words[1] !== "serve" || (own !== 0 && statSync(`/proc/${pid}`).uid !== own)) return null;
    const at = words.findIndex((word) => /^--data-dir(=|$)/.test(word));
    const given = words[at]?.slice("--data-dir=".length) || words[at + 1];
    if (at < 0 || given === undefined) return null;
    const home = given.startsWith("~") ? /(?:^|\0)HOME=([^\0]+)/.exec(readFileSync(`/proc/${pid}/environ`, "utf8"))?.[1] : undefined;
    const expanded = expandHome(given, home);
    const dataDir = resolve(expanded.startsWith("/") ? "/" : readlinkSync(`/proc/${pid}/cwd`), expanded);
    // The node may run in another mount namespace.
    const below = `/proc/${pid}/root${dataDir}`;
    const seenAt = existsSync(below) ? below : dataDir;
    // Skip a node that is starting or verifying.
    return existsSync(new DataDirectory(seenAt).control) ? { pid: Number(pid), dataDir, seenAt } : null;
  } catch {
    // The process has exited, or may not be inspected.
    return null;
  }
}

async function ask(dataDir: string): Promise<LocalNode["told"]> {
  try {
    const signal = AbortSignal.timeout(RESPONSE_TIMEOUT_MS);
    const response = await withSocketPath(new DataDirectory(dataDir).control, (unix) => fetch("http://kiseki/status", { unix, signal }));
    if (!response.ok) return response.status === 404 ? "older" : "silent";
    const told = (await response.json()) as NodeReport;
    return isAtLeast(told.version, OLDEST_RELEASE) ? told : "older";
  } catch {
    return "silent";
  }
}
