/** Implements `kiseki profile`. */

import { PROFILE_MAX_MS, type Profile, type ProfileRow } from "#client/control/mount-view.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { askMount, chosenMount } from "../shared/mounts/running-mounts.ts";
import { parseCount, parseInterval } from "../shared/options/interval.ts";
import { blockedLines } from "../shared/output/blocked-calls.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { humanBytes, humanCount, humanSeconds, humanShare } from "../shared/output/quantities.ts";

const HEADER: Row = ["requests/s", "average", "longest", "time", "share", "failed", "content"];

interface ProfileOptions {
  readonly interval: string;
  readonly count?: string;
  readonly top: string;
  readonly json?: boolean;
}

/** @throws CommandError */
export async function profile(mountpoint: string, options: ProfileOptions): Promise<void> {
  const ms = Math.round(parseInterval("--interval", options.interval, PROFILE_MAX_MS));
  const top = parseCount("--top", options.top);
  const isLive = options.json !== true && process.stdout.isTTY;
  const count = options.count === undefined ? (isLive ? Number.POSITIVE_INFINITY : 1) : parseCount("--count", options.count);
  const entry = chosenMount(mountpoint);
  const stop = untilStopped();
  for (let tables = 0; tables < count; tables++) {
    const seen = await askMount(entry, (client) => client.profile(ms, stop)).catch((error: unknown) => {
      if (stop.aborted) return null;
      throw error;
    });
    if (seen === null) return;
    // Cursor home and erase below (ECMA-48 CUP, ED).
    if (isLive) process.stdout.write("\x1b[H\x1b[J");
    process.stdout.write(options.json === true ? `${JSON.stringify(seen)}\n` : `${linesOf(seen, top).join("\n")}\n`);
  }
}

function linesOf(seen: Profile, top: number): string[] {
  const blocked = blockedLines(seen);
  if (blocked.length === 0) return tablesOf(seen, top);
  return seen.operations.length === 0 ? blocked : [...blocked, "", ...tablesOf(seen, top)];
}

function tablesOf(seen: Profile, top: number): string[] {
  const { seconds, operations, processes, files } = seen;
  if (operations.length === 0) return [`no requests in ${humanSeconds(seconds)}; calls served from the kernel's cache are not counted`];
  const whole = operations.reduce((sum, row) => sum + row.seconds, 0);
  const table = <R extends ProfileRow>(name: string, rows: readonly R[], label: (row: R) => string): string[] =>
    columns([[name, ...HEADER], ...rows.map((row) => [label(row), ...cells(row, seconds, whole)])]);
  return [
    ...table("OPERATION", operations, ({ operation }) => operation),
    "",
    ...table("PROGRAM", processes.slice(0, top), ({ pid, command }) => `${pid} ${printable(command ?? "(ended)")}`),
    "",
    ...table("FILE", files.slice(0, top), ({ ino, path }) => (path === null ? `inode ${ino}` : printable(path))),
  ];
}

/** Requests run concurrently, so their total time can exceed the interval. */
function cells(row: ProfileRow, seconds: number, whole: number): Row {
  return [
    humanCount(Math.round(row.requests / seconds)),
    humanSeconds(row.seconds / row.requests),
    humanSeconds(row.maxSeconds),
    humanSeconds(row.seconds),
    humanShare(row.seconds, whole),
    humanCount(row.errors),
    humanBytes(row.bytes),
  ];
}
