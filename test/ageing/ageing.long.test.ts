/**
 * Years of an installation: small files, overwrites, snapshots, projects, full disks, backups, key rotations and new nodes. A local
 * directory is the model. After everything is deleted, the sizes are near the first ones, by margins that no number of cycles changes.
 */
import { afterEach, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { AGEING_CYCLES, Chance, howToRepeat, SEED } from "../random/settings.ts";
import { cleanUp, runOk, type TestMount, tempDirectory } from "../support/harness.ts";
import { diskUsage, eventually, Site } from "./site.ts";

/** Every fourth cycle ends within the last 90 of the 825 days of a node's certificate, in which the node renews it. */
const CYCLE_DAYS = 185;
const CYCLE_TIMEOUT_MS = 600_000;
/** One cycle writes 5 MB of small files. A chunk directory keeps its 256 subdirectories, and an audit log grows. */
const MARGINS = { diskBytes: 3 * MIB, storeBytes: 2 * MIB, chunks: 0, etcdBytes: 16 * KIB, etcdKeys: 4 };
const BACKUP_MARGIN_BYTES = 3 * MIB;

afterEach(cleanUp);

const sh = (directory: string, script: string): Promise<string> => runOk("bash", ["-ec", `cd "$0"; ${script}`, directory]);
const digestOf = (directory: string): Promise<string> => sh(directory, "find * -type f -exec md5sum {} + | sort | md5sum");

class Years {
  readonly #site: Site;
  readonly #chance = new Chance(SEED);
  readonly #model = tempDirectory("model-");
  readonly #backups = join(tempDirectory("backups-"), "backups");
  /** Their digests by name. */
  readonly #snapshots = new Map<string, string>();

  constructor(site: Site) {
    this.#site = site;
  }

  async cycle(cycle: number): Promise<void> {
    const site = this.#site;
    await using mount = await site.mount();
    await this.#work(mount, cycle);
    const events = [
      () => this.#rollSnapshots(mount, cycle),
      () => this.#runProject(cycle),
      () => this.#surviveFullDisk(mount, cycle),
      () => this.backUp(2),
      () => site.asTenant("tenant", "rotate", "t"),
      ...(site.etcd === null ? [] : [() => site.replaceNode(this.#chance.pick([...site.nodes.keys()].slice(1)))]),
    ];
    while (events.length > 0) await events.splice(this.#chance.below(events.length), 1)[0]();
    await this.#expectModel(mount);
    await mount.unmount();
    await site.passDays(CYCLE_DAYS);
  }

  async #work(mount: TestMount, cycle: number): Promise<void> {
    for (const root of [this.#model, mount.path])
      await runOk("python3", [join(import.meta.dir, "workload.py"), root, String(cycle), `${SEED} ${cycle}`]);
    await sh(mount.path, "sync .");
    await eventually(async () => {
      const { storedBytes, physicalBytes } = JSON.parse(
        await this.#site.kiseki("du", "--physical", "--json", join(mount.path, `cut-${cycle}`)),
      );
      expect(physicalBytes).toBeLessThanOrEqual(2 * storedBytes + 256 * KIB);
    });
  }

  async #expectModel(mount: TestMount): Promise<void> {
    expect(await digestOf(mount.path)).toBe(await digestOf(this.#model));
  }

  async #rollSnapshots(mount: TestMount, cycle: number): Promise<void> {
    await this.#site.kiseki("snapshot", "create", mount.path, `s${cycle}`);
    this.#snapshots.set(`s${cycle}`, await digestOf(this.#model));
    if (this.#snapshots.size > 2) await this.#deleteSnapshot(mount, this.#chance.pick([...this.#snapshots.keys()]));
  }

  async #deleteSnapshot(mount: TestMount, name: string): Promise<void> {
    expect(await digestOf(join(mount.path, ".kiseki/snapshots", name))).toBe(this.#snapshots.get(name));
    await this.#site.kiseki("snapshot", "delete", mount.path, name);
    this.#snapshots.delete(name);
  }

  /** Its namespace is deleted with its content, and retained for some days. */
  async #runProject(cycle: number): Promise<void> {
    const name = `project-${cycle}`;
    await this.#site.asTenant("namespace", "create", name);
    await using mount = await this.#site.mount(name);
    await sh(mount.path, `seq ${cycle} 100000 > large; split -b 30000 large; sync .`);
    await mount.unmount();
    await this.#site.asTenant("namespace", "delete", name, "--force");
  }

  /** Reads and deletions work meanwhile, also after a restart, and writes afterwards. */
  async #surviveFullDisk(mount: TestMount, cycle: number): Promise<void> {
    const site = this.#site;
    const node = this.#chance.pick([...site.nodes.values()]);
    const filler = await site.fillDisk(node);
    if (site.etcd === null || node !== site.first) await node.restart(this.#chance.pick(["SIGTERM", "SIGKILL"]));
    await this.#expectModel(mount);
    for (const root of [this.#model, mount.path]) await sh(root, `rm -rf small/${cycle - 2} small/${cycle}/*[1-3]; sync .`);
    rmSync(filler);
    for (const root of [this.#model, mount.path]) await eventually(() => sh(root, `seq ${cycle} 100000 > recovered; sync recovered`));
    await site.untilHealthy();
  }

  /** Returns the size of all backups. */
  async backUp(keep: number): Promise<number> {
    const site = this.#site;
    await site.kiseki("backup", ...site.clusterOptions, "--data-dir", site.first.dataDir, "--to", this.#backups, "--keep", String(keep));
    await site.kiseki("restore", "--from", this.#backups, "--check");
    return await diskUsage(this.#backups);
  }

  async deleteEverything(): Promise<void> {
    await using mount = await this.#site.mount();
    await this.#expectModel(mount);
    await this.#site.kiseki("fsck", "--data", mount.path);
    for (const name of [...this.#snapshots.keys()]) await this.#deleteSnapshot(mount, name);
    await sh(mount.path, "rm -r *; sync .");
    await mount.unmount();
  }
}

test.each([
  ["a single node", 1],
  ["a cluster", 3],
])(
  "%s keeps its data for years, and returns to its first size",
  async (_, nodes) => {
    const site = await Site.start(nodes);
    try {
      const years = new Years(site);
      await (await site.mount()).unmount();
      await site.untilHealthy();
      const [firstBackupBytes, first] = [await years.backUp(1), await site.sizes()];
      for (let cycle = 0; cycle < AGEING_CYCLES; cycle++) {
        await years.cycle(cycle);
        console.log(`after cycle ${cycle}: ${JSON.stringify(await site.sizes())}`);
      }
      await years.deleteEverything();
      await eventually(async () => {
        // Sweeps and metadata backups come by the hour.
        await site.passDays(1);
        const last = await site.sizes();
        for (const [name, margin] of Object.entries(MARGINS)) expect(last[name], name).toBeLessThanOrEqual(first[name] + margin);
        console.log(`at first: ${JSON.stringify(first)}\nat last: ${JSON.stringify(last)}`);
      });
      expect(await years.backUp(1)).toBeLessThan(firstBackupBytes + BACKUP_MARGIN_BYTES);
    } catch (error) {
      console.log(`${howToRepeat("--long ageing")}\n${await site.describe()}`);
      throw error;
    }
  },
  (AGEING_CYCLES + 1) * CYCLE_TIMEOUT_MS,
);
