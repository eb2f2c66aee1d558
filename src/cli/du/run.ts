/** Implements `kiseki du`. */

import { parseQuantity } from "#common/config/syntax/units.ts";
import { usageError } from "#common/process/failure.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { columns, type Row } from "../shared/output/columns.ts";
import { humanBytes, humanCount } from "../shared/output/quantities.ts";
import { forEachPlace } from "../shared/places/each-place.ts";
import { withPhysicalSizes } from "../shared/places/physical-sizes.ts";
import type { Place, TreeEntry } from "../shared/places/place.ts";
import { HardLinks } from "../shared/places/tree-entries.ts";
import { UsageError } from "../shared/usage-error.ts";
import { OwnerTotals, type OwnerUsage } from "./by-owner.ts";
import { addTo, NOTHING, type Totals, totalsOf } from "./totals.ts";

interface DuOptions extends Partial<NodeOptions> {
  readonly human?: boolean;
  readonly depth: string;
  readonly byOwner?: boolean;
  readonly physical?: boolean;
  readonly json?: boolean;
}

/** The totals of a directory tree, including its root. */
interface Usage extends Totals {
  path: string;
}

/** An unreadable path is reported, and the others are still shown. @throws CommandError */
export async function du(paths: readonly string[], options: DuOptions): Promise<void> {
  const depth = parseQuantity(options.depth);
  if (depth === null) throw usageError(`--depth ${options.depth}: expected a number, 0 or more`);
  const { byOwner = false, physical = false } = options;
  if (byOwner && depth > 0) throw new UsageError("--by-owner shows the totals of whole trees; give it without --depth");
  const found: (Usage | OwnerUsage)[] = [];
  await forEachPlace(paths, options, {}, async (place) => {
    const owners = byOwner ? new OwnerTotals() : null;
    await new Walk(place, physical, depth, owners === null ? found : [], owners).add([place.top], 0);
    for (const usage of owners?.list(place.top.path) ?? []) found.push(usage);
  });
  const shown = (usage: Usage): object => (physical ? usage : { ...usage, physicalBytes: undefined });
  if (options.json === true) process.stdout.write(found.map((usage) => `${JSON.stringify(shown(usage))}\n`).join(""));
  else if (found.length > 0) process.stdout.write(`${tableOf(found, options).join("\n")}\n`);
}

function tableOf(found: readonly (Usage | OwnerUsage)[], { human = false, byOwner = false, physical = false }: DuOptions): string[] {
  const size = human ? humanBytes : String;
  const count = human ? humanCount : String;
  const rows = found.map(
    (usage): Row => [
      size(usage.bytes),
      size(usage.storedBytes),
      ...(physical ? [size(usage.physicalBytes)] : []),
      count(usage.files),
      count(usage.folders),
      ...("kind" in usage ? [`${usage.kind} ${printable(usage.name ?? String(usage.id))}`] : []),
      printablePath(usage.path),
    ],
  );
  const figures = ["SIZE", "STORED", ...(physical ? ["PHYSICAL"] : []), "FILES", "DIRS"];
  return columns([[...figures, ...(byOwner ? ["OWNER"] : []), "PATH"], ...rows], (column) => column >= figures.length);
}

class Walk {
  readonly #place: Place;
  readonly #isPhysical: boolean;
  readonly #depth: number;
  readonly #found: Usage[];
  readonly #owners: OwnerTotals | null;
  readonly #links = new HardLinks();

  /** `found` receives the directories to show, in post-order. */
  constructor(place: Place, isPhysical: boolean, depth: number, found: Usage[], owners: OwnerTotals | null) {
    this.#place = place;
    this.#owners = owners;
    this.#isPhysical = isPhysical;
    this.#depth = depth;
    this.#found = found;
  }

  /** Returns the totals of these entries of one directory, with all below them. */
  async add(entries: readonly TreeEntry[], level: number): Promise<Totals> {
    const sum = { ...NOTHING };
    for (const entry of this.#isPhysical ? await withPhysicalSizes(this.#place, entries) : entries) {
      const { path, stat } = entry;
      if (!stat.isDirectory() && !this.#links.isFirst(stat)) continue;
      const totals = totalsOf(entry);
      this.#owners?.add(stat, totals);
      if (stat.isDirectory()) for await (const page of this.#place.pagesOf(entry)) addTo(totals, await this.add(page, level + 1));
      if (level === 0 || (stat.isDirectory() && level <= this.#depth)) this.#found.push({ path, ...totals });
      addTo(sum, totals);
    }
    return sum;
  }
}
