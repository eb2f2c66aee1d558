/** For the tests of usage: files whose size in the store is known, and the usage that a node reports. */
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { KISEKI, runOk, TestMount, type TestNode, tempDirectory } from "../support/harness.ts";

/** Each file is one chunk, and is larger than all records together. */
export const FILE_BYTES = 200_000;
const CONTENTS = 24;
const NAMESPACES = ["default", "proj"];
/** A metadata backup would keep the garbage until the next one. */
export const GC_SOON = ["--gc-grace", "1s", "--metadata-backup-interval", "0"];

export type Site = TestCluster | TestNode;

const pick = (count: number): number => Math.floor(Math.random() * count);
export const asTenant = async (site: Site): Promise<string[]> => ["--data-addr", site.addr, "--credentials", await site.credentials("t")];
export const mountBoth = (site: Site): Promise<TestMount> => TestMount.mount(site, { namespace: NAMESPACES.join() });

export function limit(site: Site, ...args: string[]): Promise<string> {
  const { dataDir } = site instanceof TestCluster ? site.node("a") : site;
  return runOk(KISEKI, ["tenant", "limit", "t", ...args, "--data-addr", site.addr, "--ca", join(dataDir, "pki"), "--json"]);
}

/** In files. */
export const used = async (site: Site, ...args: string[]): Promise<number> =>
  Math.floor(JSON.parse(await limit(site, ...args)).used.bytes / FILE_BYTES);

/** Random copies and deletions in two namespaces, which share many chunks. */
export class Files {
  /** The content of each path. */
  readonly #files = new Map<string, number>();
  readonly #contents = tempDirectory("contents-");
  mount: TestMount;

  private constructor(mount: TestMount) {
    this.mount = mount;
  }

  static async start(site: Site): Promise<Files> {
    await runOk(KISEKI, ["namespace", "create", "proj", ...(await asTenant(site))]);
    const files = new Files(await mountBoth(site));
    await runOk("sh", ["-c", `for i in $(seq 0 ${CONTENTS - 1}); do head -c ${FILE_BYTES} /dev/urandom > $i; done`], {
      cwd: files.#contents,
    });
    return files;
  }

  async change(steps: number, mayDelete: boolean): Promise<void> {
    const commands = Array.from({ length: steps }, () => {
      const path = mayDelete ? `${NAMESPACES[pick(2)]}/${pick(12)}` : `${NAMESPACES[pick(2)]}/added-${this.#files.size}`;
      if (mayDelete && pick(4) === 0 && this.#files.delete(path)) return `rm ${path}`;
      this.#files.set(path, pick(CONTENTS));
      return `cp ${this.#contents}/${this.#files.get(path)} ${path} && sync ${path}`;
    });
    await runOk("sh", ["-c", [...commands, `sync ${NAMESPACES.join(" ")}`].join(" && ")], { cwd: this.mount.path });
  }

  /** The different contents below a prefix. */
  count(prefix = ""): number {
    return new Set([...this.#files].flatMap(([path, content]) => (path.startsWith(prefix) ? [content] : []))).size;
  }
}
