/**
 * How a grant's snapshot is stored. Its creator and its name are JSON in the column `token`, and the column `name` has a unique fallback
 * name. Release 0.10.0 copies both columns unchanged, so neither a replica of that release nor a rollback makes it the administrator's.
 */
import { randomBytes } from "node:crypto";
import { SNAPSHOT_NAME_MAX_LENGTH } from "#common/protocol/model/snapshots.ts";
import type { StoredSnapshot } from "../engine.ts";

/** The random part of a fallback name, which nobody can then take in advance. */
const RANDOM_BYTES = 6;

export type SnapshotOrigin = Pick<StoredSnapshot, "name" | "token" | "creator">;
export type SnapshotRow = Omit<StoredSnapshot, "holds" | "token" | "creator" | "names"> & { token: number | string };

/** The values of the columns `name` and `token`. */
export function storedOrigin({ name, token, creator }: SnapshotOrigin): { create: string; token: number | string } {
  if (creator === undefined) return { create: name, token };
  const fallback = `grant-${randomBytes(RANDOM_BYTES).toHex()}-${name}`.slice(0, SNAPSHOT_NAME_MAX_LENGTH);
  return { create: fallback, token: JSON.stringify({ name, token, creator }) };
}

/** A grant's snapshot has its fallback name while one of the administrator's has the name that the grant chose. */
export function withOrigins(rows: readonly SnapshotRow[]): Omit<StoredSnapshot, "holds">[] {
  const taken = new Set(rows.map(({ name }) => name));
  return rows.map(({ token, ...row }) => {
    if (typeof token === "number") return { ...row, token, names: [row.name] };
    const origin = JSON.parse(token) as SnapshotOrigin;
    return { ...row, ...origin, name: taken.has(origin.name) ? row.name : origin.name, names: [origin.name, row.name] };
  });
}
