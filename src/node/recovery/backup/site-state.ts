/** Reads a site's CA and its shredded tenants from a backup, or from a source that the operator names. A restore must undo neither. */
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { z } from "zod";
import { decodeText } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { readClusterFile } from "#node/cluster/cluster-file.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { readKeys, readKeysOfPoint } from "./key-check.ts";
import type { Point } from "./point.ts";
import { findPki, readPkiFiles } from "./revocations.ts";
import type { BackupStore } from "./store.ts";

/** Matches the path of a tenant's record, relative to a pki directory. */
const TENANT_RECORD_PATTERN = /^tenants\/[^/]+\.json$/;
/** Only the backups of releases up to 0.10.0 have the key. */
const CA_FILES = ["ca.crt", "ca.key"];

const shreddedSchema = z.object({ tenant: z.string(), shredded: z.string() });

export interface SiteState {
  readonly name: string;
  readonly cluster: string;
  /** The CA's certificate and key, in PEM. Each is empty if the source lacks it. */
  readonly ca: { readonly cert: string; readonly key: string };
  readonly shredded: readonly string[];
}

type Warn = (line: string) => void;

/** `files` are the files of a pki directory, by relative path. @throws Error, one line */
function stateOf(name: string, cluster: string, files: ReadonlyMap<string, Uint8Array>): SiteState {
  const records = [...files].filter(([path]) => TENANT_RECORD_PATTERN.test(path));
  const shredded = records.flatMap(([path, bytes]) => {
    try {
      return shreddedSchema.safeParse(JSON.parse(decodeText(bytes))).data?.tenant ?? [];
    } catch (error) {
      throw new Error(`${name}: ${path} is not a tenant's record`, { cause: error });
    }
  });
  const [cert = "", key = ""] = CA_FILES.map((path) => decodeText(files.get(path) ?? new Uint8Array()));
  return { name, cluster, ca: { cert, key }, shredded };
}

/** A shred takes effect in node.db. The tenant's record follows, unless the node is killed first or its disk is full. */
function shreddedBeside(pki: string, warn: Warn): string[] {
  const { database } = new DataDirectory(dirname(pki));
  try {
    return basename(pki) === "pki" && existsSync(database) ? [...readKeys(database).shredded] : [];
  } catch (error) {
    warn(`warning: ${database}: ${messageOf(error)}; only the shreds that ${pki} records are known`);
    return [];
  }
}

/** `path` is a data directory or its pki directory. @throws Error, one line; the system's errors */
function readDirectoryState(path: string, warn: Warn): SiteState {
  const pki = findPki(path);
  const records = existsSync(join(pki, "tenants")) ? readdirSync(join(pki, "tenants")).map((name) => `tenants/${name}`) : [];
  const paths = [...CA_FILES, ...records.filter((file) => TENANT_RECORD_PATTERN.test(file))].filter((file) => existsSync(join(pki, file)));
  const files = new Map(paths.map((file) => [file, readFileSync(join(pki, file))]));
  const state = stateOf(pki, readFileSync(join(pki, "cluster"), "utf8").trim(), files);
  return { ...state, shredded: [...state.shredded, ...shreddedBeside(pki, warn)] };
}

/** Reads the directories among `paths`. A copy of pki/revoked tells neither a CA nor a shred. @throws as readDirectoryState */
export function readDirectoryStates(paths: readonly string[], warn: Warn): SiteState[] {
  return paths.filter((path) => statSync(path).isDirectory()).map((path) => readDirectoryState(path, warn));
}

/** `path` is a directory, or a cluster file. @throws as readDirectoryState */
export function readCaSource(path: string, warn: Warn): SiteState {
  if (statSync(path).isDirectory()) return readDirectoryState(path, warn);
  const { cluster, ca } = readClusterFile(path);
  return { name: path, cluster, ca, shredded: [] };
}

/** @throws Error, one line */
export function requireOneCluster(cluster: string, states: readonly SiteState[]): void {
  const foreign = states.find((state) => state.cluster !== cluster);
  if (foreign !== undefined)
    throw new Error(`${foreign.name}: belongs to cluster ${foreign.cluster}, but the backup belongs to ${cluster}`);
}

/** The CA of a backup. @throws Error, one line, if its files are corrupt; the store's errors */
export async function readBackupCa(store: BackupStore, name: string, point: Point): Promise<SiteState> {
  const wanted = point.files.filter(({ path }) => CA_FILES.some((file) => path === `pki/${file}`));
  return stateOf(`backup ${name}`, point.cluster, await readPkiFiles(store, name, wanted));
}

/** The shreds in a backup. Its tenants' records serve only if its node.db is corrupt. @throws as readBackupCa */
async function readBackupShreds(store: BackupStore, name: string, point: Point): Promise<readonly string[]> {
  const keys = await readKeysOfPoint(store, name, point);
  if (typeof keys !== "string") return [...keys.shredded];
  const records = point.files.filter(({ path }) => path.startsWith("pki/tenants/"));
  return stateOf(`backup ${name}`, point.cluster, await readPkiFiles(store, name, records)).shredded;
}

/** An unreadable part of a backup is reported and skipped, because it may be the reason why an earlier backup is restored. */
export async function readLaterStates(store: BackupStore, later: Iterable<[string, Point]>, warn: Warn): Promise<SiteState[]> {
  const states: SiteState[] = [];
  for (const [name, point] of later) {
    const skip = (part: string) => (error: unknown) =>
      void warn(`warning: the ${part} in backup ${name} cannot be read: ${messageOf(error)}`);
    const ca = (await readBackupCa(store, name, point).catch(skip("CA")))?.ca ?? { cert: "", key: "" };
    const shredded = (await readBackupShreds(store, name, point).catch(skip("shredded tenants"))) ?? [];
    states.push({ name: `backup ${name}`, cluster: point.cluster, ca, shredded });
  }
  return states;
}
