/**
 * NODE-7, NODE-8: applications fill a namespace with a small quota, by writes and by copies, and delete some of their files.
 *
 * The quota is never exceeded, accepted writes are stored, and deleting frees all of it.
 */
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { KIB, MIB } from "#common/protocol/limits.ts";
import type { Application } from "../application.ts";
import { attempt, Write } from "../checks.ts";
import { sleep } from "../runtime/time.ts";
import { emptyTrash } from "./trash.ts";
import { empty } from "./trees.ts";
import type { Setting, Workload } from "./workload.ts";

/** "A write can be refused up to 0.5 MiB early." */
const EARLY_BYTES = MIB / 2;
/** The records of the directories, and of the names. */
const RECORDS_BYTES = 64 * KIB;
/** Idle credit is returned after 2 s, and the node's count of a deleted file's space follows soon. */
const SETTLE_MS = 5_000;

export function quota({ world, directory, namespace: ns, random }: Setting): Workload {
  const limits = random.pick([{ inodes: random.integer(4, 10) }, { bytes: MIB }, { bytes: MIB, inodes: 12 }]);
  const { bytes: bytesMax = Number.POSITIVE_INFINITY, inodes: inodesMax = Number.POSITIVE_INFINITY } = limits;
  /** Closed, and not being deleted. No two have a chunk in common, unless one is a copy. */
  const files = new Map<string, { readonly write: Write; readonly isCopy: boolean }>();
  /** Files that a refused call may have left. */
  const refused = new Map<string, Application>();
  world.hasTightQuota = true;

  function checkLimits(app: Application): void {
    if (world.powerLostMs > 0) return;
    const bytes = files.values().reduce((sum, { write, isCopy }) => sum + (isCopy ? 0 : write.text.length), 0);
    // The root and the workload's directory are inodes too.
    if (bytes > bytesMax || files.size + 2 > inodesMax)
      world.history.find("a quota is exceeded", `${app} has stored ${bytes} bytes in ${files.size} files, with ${JSON.stringify(limits)}`);
  }

  const ownFiles = (app: Application) => [...files].filter(([, { write }]) => write.app === app);

  async function create(app: Application): Promise<void> {
    const path = `${directory}/${app.name}.${++app.writes}`;
    const source = app.random.chance(0.2) ? app.random.pick(ownFiles(app)) : undefined;
    const write = source?.[1].write ?? new Write(app, app.random.pick([100, 30_000, 150_000, 300_000]));
    refused.set(path, app);
    await (source === undefined ? app.writeFile(path, write.text, { flags: OpenFlag.O_EXCL }) : app.copyFile(source[0], path));
    refused.delete(path);
    files.set(path, { write, isCopy: source !== undefined });
    checkLimits(app);
  }

  /** Deleting is never refused. */
  async function remove(app: Application, paths: readonly string[]): Promise<void> {
    for (const path of paths) {
      const expected = files.delete(path) ? [] : ["ENOENT"];
      refused.delete(path);
      await attempt(app, () => app.remove("unlink", path), { expected });
    }
  }

  async function step(app: Application): Promise<void> {
    for (let left = app.random.integer(1, 4); left > 0; left--) {
      if ((await attempt(app, () => create(app), { expected: ["EDQUOT"] })) === null) continue;
      const some = app.random.some(ownFiles(app), app.random.integer(0, 3)).map(([path]) => path);
      return await remove(app, [...refused.keys().filter((path) => refused.get(path) === app), ...some]);
    }
  }

  /** Once everything is deleted, the whole quota is free again. */
  async function refill(app: Application): Promise<void> {
    await empty(app, directory);
    await emptyTrash(app, ns);
    await app.fsyncDirectory(directory);
    await sleep(SETTLE_MS);
    const bytes = Math.min(bytesMax, MIB) - EARLY_BYTES - RECORDS_BYTES;
    await app.writeFile(`${directory}/refill`, new Write(app, bytes).text, { fsync: true });
    const { used } = await world.asOperator(async (client) => (await client.call("namespaceLimit", { ns })).response);
    if (used.bytes !== null && (used.bytes < bytes || used.bytes > bytes + RECORDS_BYTES))
      world.history.find("a quota counts other bytes than are stored", `${used.bytes} counted, ${bytes} in the only file`);
  }

  return {
    steps: Array(random.integer(1, world.mounts.length)).fill(step),
    setUp: async () => {
      await world.asOperator((client) => client.call("namespaceLimit", { ns, ...limits }), { tls: world.site.operator });
    },
    verify: async (app) => {
      for (const [path, { write }] of world.powerLostMs === 0 ? files : [])
        if ((await app.readFile(path)) !== write.text) world.history.find("an accepted write is lost at the quota", path);
      await refill(app);
    },
  };
}
