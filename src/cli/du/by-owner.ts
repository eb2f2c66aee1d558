/** The totals of `kiseki du --by-owner`. Only a client can compute them, because the nodes cannot see owners. */
import type { Stats } from "node:fs";
import { accountNames } from "#common/config/syntax/accounts.ts";
import { addTo, NOTHING, type Totals } from "./totals.ts";

export interface OwnerUsage extends Totals {
  readonly path: string;
  readonly kind: "user" | "group";
  readonly id: number;
  /** The owner's name, or null if this machine does not know the id. */
  readonly name: string | null;
}

export class OwnerTotals {
  readonly #users = new Map<number, Totals>();
  readonly #groups = new Map<number, Totals>();

  add({ uid, gid }: Pick<Stats, "uid" | "gid">, totals: Totals): void {
    addTo(this.#users.getOrInsert(uid, { ...NOTHING }), totals);
    addTo(this.#groups.getOrInsert(gid, { ...NOTHING }), totals);
  }

  /** Users, then groups, each with the largest first. */
  list(path: string): OwnerUsage[] {
    return [...listOf(path, "user", this.#users), ...listOf(path, "group", this.#groups)];
  }
}

function listOf(path: string, kind: OwnerUsage["kind"], byId: ReadonlyMap<number, Totals>): OwnerUsage[] {
  const names = accountNames(kind === "user" ? "passwd" : "group", [...byId.keys()]);
  return [...byId]
    .map(([id, totals]) => ({ path, kind, id, name: names.get(id) ?? null, ...totals }))
    .sort((a, b) => b.storedBytes - a.storedBytes || a.id - b.id);
}
