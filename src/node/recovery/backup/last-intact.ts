/** Finds the backups that pruning must spare, because they may have the only good copy of some data. */
import { retiredShard } from "#node/metadata/sqlite/engine.ts";
import { type Point, SHARD_PATH } from "./point.ts";

/** The item that a backup's file belongs to. A namespace is the same item while it is deleted and kept, although its directory changes. */
function itemOf(path: string): string {
  const name = SHARD_PATH.exec(path)?.[1];
  return name === undefined ? path : path.replace(`/namespaces/${name}/`, `/namespaces/${retiredShard(name)?.namespace ?? name}/`);
}

/** The newest backup in which a file is intact, and the later ones that do not say which of their items are corrupt. */
function lastIntact(newestFirst: readonly [string, Point][], path: string): string[] {
  const isOfItem = (other: string): boolean => itemOf(other) === itemOf(path);
  const names: string[] = [];
  for (const [name, { files, corrupt, damages }] of newestFirst) {
    if (corrupt?.some(isOfItem) === true || !files.some((file) => isOfItem(file.path))) continue;
    names.push(name);
    if (corrupt !== undefined || damages === 0) break;
  }
  return names;
}

/** `points` is sorted by age, and `own` is the backup that was just written. */
export function sparedPoints(points: ReadonlyMap<string, Point>, own: string): Set<string> {
  const newestFirst = [...points].reverse();
  const { corrupt = [], formerKeys = [] } = points.get(own) ?? {};
  return new Set([
    newestFirst.find(([, { damages }]) => damages === 0)?.[0] ?? own,
    ...corrupt.flatMap((path) => lastIntact(newestFirst, path)),
    ...formerKeys.map(({ backup }) => backup),
  ]);
}
