/** Changes DIR/policy.json atomically and under a lock, whether or not a node is running. */
import { existsSync } from "node:fs";
import { RELOADED_FILE_MAX_BYTES } from "#common/config/reloaded-file.ts";
import type { PolicyLevel } from "#common/protocol/model/policy.ts";
import { changeFile } from "#node/datadir/change-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { levelPath, type PolicyDocument, type PolicyScope } from "./policy-document.ts";
import { readPolicyDocument } from "./policy-store.ts";

/** @throws Error, one line, when there is no node's data in the directory */
export function policyPathOf(dataDir: string): string {
  const directory = new DataDirectory(dataDir);
  if (!existsSync(directory.database)) throw new Error(`${dataDir}: not a storage node's data directory`);
  return directory.policy;
}

/** The document with one level replaced. An empty level has no entry. */
export function withLevel(document: PolicyDocument, scope: PolicyScope, level: PolicyLevel): PolicyDocument {
  const { [levelPath(scope)]: _, ...others } = document.levels;
  const settings = Object.fromEntries(Object.entries(level).filter(([, value]) => value !== undefined)) as PolicyLevel;
  const levels = Object.keys(settings).length === 0 ? others : { ...others, [levelPath(scope)]: settings };
  return { ...document, levels: Object.fromEntries(Object.entries(levels).sort(([a], [b]) => (a < b ? -1 : 1))) };
}

/**
 * Replaces the document with the result of `change`.
 * @throws Error, one line; the errors of `change`, with nothing changed
 */
export async function changePolicyFile(dataDir: string, change: (document: PolicyDocument) => PolicyDocument): Promise<void> {
  const path = policyPathOf(dataDir);
  await changeFile(path, () => {
    const text = `${JSON.stringify(change(readPolicyDocument(path)), null, 2)}\n`;
    if (Buffer.byteLength(text) > RELOADED_FILE_MAX_BYTES) {
      throw new Error(
        `${path}: would become larger than ${RELOADED_FILE_MAX_BYTES} bytes; remove unused settings with kiseki policy unset`,
      );
    }
    return text;
  });
}

/** Moves the levels of renamed namespaces and their workloads. `names` maps old to new. @throws as changePolicyFile */
export async function renamePolicyLevels(dataDir: string, tenant: string, names: ReadonlyMap<string, string>): Promise<void> {
  const renamed = (path: string): string => {
    const [root, of, namespace, ...workload] = path.split("/");
    const name = of === tenant && namespace !== undefined ? names.get(namespace) : undefined;
    return name === undefined ? path : [root, of, name, ...workload].join("/");
  };
  const paths = Object.keys(readPolicyDocument(policyPathOf(dataDir)).levels);
  if (paths.every((path) => renamed(path) === path)) return;
  await changePolicyFile(dataDir, ({ levels, ...document }) => {
    const isMoved = ([path]: readonly [string, PolicyLevel]): boolean => renamed(path) !== path;
    const entries = Object.entries(levels);
    // Existing levels under the new name belong to no live namespace, so the moved ones replace them.
    const others = entries.filter((entry) => !isMoved(entry));
    const moved = entries.filter(isMoved).map(([path, level]): [string, PolicyLevel] => [renamed(path), level]);
    const all = Object.entries(Object.fromEntries([...others, ...moved]));
    return { ...document, levels: Object.fromEntries(all.sort(([a], [b]) => (a < b ? -1 : 1))) };
  });
}
