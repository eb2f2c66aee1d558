/** Writes a new pki/grants.db from the readable rows of a corrupt one. */
import { Database } from "bun:sqlite";
import { writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { GRANTS_LOST_FILE, GRANTS_SCHEMA, lostGrantsWarning } from "#common/pki/grant-records.ts";
import { parseGrant } from "#common/pki/stored-grant.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { Losses } from "./losses.ts";
import type { PageFile } from "./page-file.ts";
import { findTrees } from "./trees.ts";

/** Creates the closed database `successor`. A cluster's member gets the missing records from etcd. @throws SQLite and system errors */
export function rebuildGrants(file: PageFile, isSound: boolean, isMember: boolean, successor: string): Losses {
  const { grants } = findTrees(file, { grants: { hasRowids: false, columns: /^tttit$/ } }, isSound).trees;
  writeFileSync(successor, "", { mode: 0o600 });
  using db = new Database(successor);
  db.run(`PRAGMA journal_mode=OFF; PRAGMA synchronous=OFF; ${GRANTS_SCHEMA}; BEGIN`);
  using add = db.prepare("INSERT OR IGNORE INTO grants VALUES(?, ?, ?, ?, ?)");
  for (const { values, isSuspect } of grants.rows()) {
    const [name, , , , text] = values as [string, string, string, number, string];
    const grant = parseGrant(name, text);
    if (grant === null) grants.isWhole = false;
    else if (!(isMember && isSuspect)) add.run(name, grant.tenant, grant.record.label, grant.record.expiresMs, text);
  }
  db.run("COMMIT");
  const losses = new Losses();
  if (isMember || grants.isWhole) return losses;
  const pki = dirname(file.path);
  replaceFileSync(join(pki, GRANTS_LOST_FILE), `${new Date().toISOString()}\n`);
  losses.notes.push(lostGrantsWarning(pki) as string);
  return losses;
}
