/** A single node's side of a move. The switch holds the directory's lock, and takes effect with the change of DIR/chunks.json. */
import { rmSync } from "node:fs";
import { readCluster } from "#common/pki/cluster.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { readLedger } from "#node/chunks/fence/own-ledger.ts";
import { readPlace, writePlace } from "#node/chunks/place-file.ts";
import { StoreClaim } from "#node/chunks/store-claim.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { askNode } from "#node/maintenance/control-client.ts";
import type { StoreAddress } from "./raw-store.ts";
import { readReferences, type Site } from "./site.ts";

/** @throws Error, one line */
export async function openSingleSite(directory: DataDirectory, to: StoreAddress, isSwitch: boolean): Promise<Site> {
  directory.requireAlone("give --cluster FILE");
  directory.prepare();
  const isRunning = (await askNode(directory, "/settings", { method: "GET" })) !== null;
  if (isSwitch && isRunning) throw new Error(`${directory.path}: its node is running; stop it for --switch, or copy without that flag`);
  const { cluster } = readCluster(directory.pki);
  const database = isSwitch ? new NodeDatabase(directory.database) : null;
  const [unmigrated] = database?.unmigratedTenants ?? [];
  if (unmigrated !== undefined) {
    database?.close();
    throw new Error(`${directory.path}: tenant ${unmigrated} has data format 1; serve it and run kiseki migrate first`);
  }
  const stored = readPlace(directory.chunksPlace);
  const timeline = new DirectoryTimeline(directory);
  const tenants = directory.tenantNames().filter((name) => database?.isShredded(name) !== true);
  return {
    cluster,
    source: { chunks: stored?.chunks ?? null, access: stored ?? {} },
    timeline,
    isAhead: isRunning,
    committed: null,
    remedy: "start the node with the options of that store",
    tenants: async () => tenants,
    nameNumbers: async (tenant) => readLedger(directory.chunkNames, tenant).numbers,
    async references(ids) {
      // A running node's would need a copy of its metadata, on a disk that may be nearly full.
      if (!isSwitch) return null;
      await readReferences(directory, tenants, ids);
      return { isExact: true, [Symbol.asyncDispose]: async () => undefined };
    },
    async commit({ records, name }) {
      if (records === null) {
        rmSync(directory.chunksPlace);
        return syncPath(directory.path);
      }
      await new StoreClaim(records, timeline).establish();
      await writePlace(directory.chunksPlace, { ...to.access, chunks: name, cluster });
    },
    [Symbol.dispose]: () => database?.close(),
  };
}
