/** The totals of `kiseki du --by-owner`. Only a mount can compute them, because the nodes cannot see owners. */
import type { Stats } from "node:fs";
import { accountNames } from "#common/config/syntax/accounts.ts";
import { BLOCK_BYTES, type Totals } from "./totals.ts";

export interface OwnerUsage extends Totals {
  readonly path: string;
  readonly kind: "user" | "group";
  readonly id: number;
  /** null: this machine does not know the id. */
  readonly name: string | null;
}

export class OwnerTotals {
  readonly #users = new Map<number, Totals>();
  readonly #groups = new Map<number, Totals>();

  add(stat: Stats): void {
    for (const totals of [totalsOf(this.#users, stat.uid), totalsOf(this.#groups, stat.gid)]) {
      if (stat.isDirectory()) {
        totals.folders++;
        continue;
      }
      totals.files++;
      totals.bytes += stat.size;
      totals.storedBytes += stat.blocks * BLOCK_BYTES;
    }
  }

  /** Users, then groups, each with the largest first. */
  list(path: string): OwnerUsage[] {
    return [...listOf(path, "user", this.#users), ...listOf(path, "group", this.#groups)];
  }
}

function totalsOf(byId: Map<number, Totals>, id: number): Totals {
  let totals = byId.get(id);
  if (totals === undefined) {
    totals = { bytes: 0, storedBytes: 0, files: 0, folders: 0 };
    byId.set(id, totals);
  }
  return totals;
}

function listOf(path: string, kind: OwnerUsage["kind"], byId: ReadonlyMap<number, Totals>): OwnerUsage[] {
  const names = accountNames(kind === "user" ? "passwd" : "group", [...byId.keys()]);
  return [...byId]
    .map(([id, totals]) => ({ path, kind, id, name: names.get(id) ?? null, ...totals }))
    .sort((a, b) => b.storedBytes - a.storedBytes || a.id - b.id);
}
