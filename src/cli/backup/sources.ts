/** Reads the sources of --ca and --revocations-from, which tell a restore what has changed since its backup. */
import { statSync } from "node:fs";
import { resolve } from "node:path";
import { type RevocationSource, readRevocationSource } from "#node/recovery/backup/revocations.ts";
import { readCaSource, readDirectoryStates, type SiteState } from "#node/recovery/backup/site-state.ts";
import type { RestoreOptions } from "./options.ts";

/** See the fields of RestoreJob. */
export interface Sources {
  readonly ca: SiteState | undefined;
  readonly states: readonly SiteState[];
  readonly revocations: readonly RevocationSource[];
  readonly revived: readonly string[];
}

/** @throws Error, one line; the system's errors */
export function readSources({ ca, revocationsFrom = [], reviveShredded = [] }: RestoreOptions): Sources {
  const warn = (line: string): void => void process.stderr.write(`kiseki: ${line}\n`);
  const paths = revocationsFrom.map((path) => resolve(path));
  // A cluster file has no revocations.
  const ofCa = ca !== undefined && statSync(ca).isDirectory() ? [resolve(ca)] : [];
  return {
    ca: ca === undefined ? undefined : readCaSource(resolve(ca), warn),
    states: readDirectoryStates(paths, warn),
    revocations: [...ofCa, ...paths].map((path) => readRevocationSource(path)),
    revived: reviveShredded,
  };
}
