/** Implements `kiseki du`. */

import { lstatSync, readdirSync, type Stats } from "node:fs";
import { failureOf } from "#client/assembly/error-messages.ts";
import { parseQuantity } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, reportFailure } from "#common/process/failure.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { pathBytes, pathText } from "#common/protocol/codec/path-text.ts";
import { mountedPath } from "../shared/mounts/mounted-path.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { humanBytes, humanCount } from "../shared/output/quantities.ts";
import { OwnerTotals, type OwnerUsage } from "./by-owner.ts";
import type { DuOptions } from "./options.ts";
import { BLOCK_BYTES, type Totals } from "./totals.ts";

/** The totals of a directory tree, including its root. */
interface Usage extends Totals {
  path: string;
}

/** An unreadable path is reported, and the others are still shown. @throws CommandError */
export async function du(paths: readonly string[], options: DuOptions): Promise<void> {
  const depth = parseQuantity(options.depth);
  if (depth === null) throw new CommandError(ExitStatus.usage, `--depth ${options.depth}: expected a number, 0 or more`);
  const { byOwner = false } = options;
  if (byOwner && depth > 0) throw new CommandError(ExitStatus.usage, "--by-owner shows the totals of whole trees; give it without --depth");
  const found: (Usage | OwnerUsage)[] = [];
  for (const text of paths) {
    try {
      const { path, stat } = mountedPath(text);
      const owners = byOwner ? new OwnerTotals() : null;
      new Walk(stat.dev, depth, owners === null ? found : [], owners).add(path, stat, 0);
      for (const usage of owners?.list(path) ?? []) found.push(usage);
    } catch (error) {
      process.exitCode = reportFailure(failureOf(error));
    }
  }
  if (options.json === true) process.stdout.write(found.map((usage) => `${JSON.stringify(usage)}\n`).join(""));
  else if (found.length > 0) process.stdout.write(`${tableOf(found, options.human === true, byOwner).join("\n")}\n`);
}

function tableOf(found: readonly (Usage | OwnerUsage)[], human: boolean, byOwner: boolean): string[] {
  const size = human ? humanBytes : String;
  const count = human ? humanCount : String;
  const rows = found.map(
    (usage): Row => [
      size(usage.bytes),
      size(usage.storedBytes),
      count(usage.files),
      count(usage.folders),
      ...("kind" in usage ? [`${usage.kind} ${printable(usage.name ?? String(usage.id))}`] : []),
      printablePath(usage.path),
    ],
  );
  return columns([["SIZE", "STORED", "FILES", "FOLDERS", ...(byOwner ? ["OWNER"] : []), "PATH"], ...rows], (column) => column >= 4);
}

class Walk {
  readonly #device: number;
  readonly #depth: number;
  readonly #found: Usage[];
  readonly #owners: OwnerTotals | null;
  /** Inodes with several hard links that are already counted. */
  readonly #linked = new Set<number>();

  /** Stays on the filesystem `device`. `found` receives the directories to show, in post-order. */
  constructor(device: number, depth: number, found: Usage[], owners: OwnerTotals | null) {
    this.#owners = owners;
    this.#device = device;
    this.#depth = depth;
    this.#found = found;
  }

  add(path: string, stat: Stats, level: number): Usage {
    const usage: Usage = { path, bytes: 0, storedBytes: 0, files: 0, folders: 0 };
    if (stat.isDirectory()) {
      usage.folders++;
      this.#owners?.add(stat);
      for (const name of this.#reporting(path, () => readdirSync(pathBytes(path), "buffer")) ?? []) {
        const inner = `${path}/${pathText(Buffer.from(name))}`;
        const innerStat = this.#reporting(inner, () => lstatSync(pathBytes(inner)));
        if (innerStat === undefined || innerStat.dev !== this.#device) continue;
        const { bytes, storedBytes, files, folders: directories } = this.add(inner, innerStat, level + 1);
        usage.bytes += bytes;
        usage.storedBytes += storedBytes;
        usage.files += files;
        usage.folders += directories;
      }
    } else if (stat.nlink === 1 || !this.#linked.has(stat.ino)) {
      if (stat.nlink > 1) this.#linked.add(stat.ino);
      usage.files++;
      this.#owners?.add(stat);
      usage.bytes += stat.size;
      usage.storedBytes += stat.blocks * BLOCK_BYTES;
    }
    if (level === 0 || (stat.isDirectory() && level <= this.#depth)) this.#found.push(usage);
    return usage;
  }

  /** undefined: the file was deleted meanwhile, or is unreadable. The latter is reported. */
  #reporting<T>(path: string, read: () => T): T | undefined {
    try {
      return read();
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException;
      if (code !== "ENOENT") {
        const why = code === "EACCES" ? "permission denied" : `can't be read (${code})`;
        process.exitCode = reportFailure({ exitStatus: ExitStatus.failure, message: `${path}: ${why}` });
      }
      return undefined;
    }
  }
}
