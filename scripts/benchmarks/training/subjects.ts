/** The filesystems that the training benchmark compares. Each keeps one dataset in a directory of its own, and serves one row. */
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { BLOCK_BYTES } from "../../../src/protocol/limits.ts";
import { isMounted, type MountedFilesystem, mountPassthroughOf, run, until } from "../filesystems.ts";
import type { Row } from "./rows.ts";
import { outputOf } from "./tools.ts";

/** The dataset's path in a mount. */
const DATASET = "data";
const SNAPSHOT = "bench";
/** A job starts about this long after its mount, which uses the time for its JIT warm-up. */
const MOUNT_SETTLE_MS = 1_000;

export interface Subject {
  readonly name: string;
  /** The dataset, as the application sees it. */
  readonly directory: string;
  /** The directories whose files must leave the page cache before a cold or staged round. */
  readonly cached: readonly string[];
  readonly usesFeature: boolean;
  /** The serving processes, by role. */
  readonly pids: Readonly<{ client?: number; node?: number }>;
  /** Creates the dataset unless it was kept, and mounts it. */
  start(): Promise<void>;
  remount(): Promise<void>;
  /** Returns false if this filesystem cannot stage. */
  stage(): boolean;
  /** What the mount has read and left out of L2. null: there is no such mount. */
  droppedBytes(): number | null;
  stop(): Promise<void>;
}

/** A dataset counts as kept only with this marker, so an interrupted creation starts again. */
const markerOf = (home: string): string => join(home, "complete");

function resetUnlessKept(home: string): boolean {
  if (existsSync(markerOf(home))) return false;
  rmSync(home, { recursive: true, force: true });
  mkdirSync(home, { recursive: true });
  return true;
}

/** The local disk, either directly or through passthrough_ll. Both use the same files. */
export class LocalSubject implements Subject {
  readonly name: "ext4" | "passthrough_ll";
  readonly usesFeature = false;
  readonly #work: string;
  readonly #home: string;
  readonly #row: Row;
  #mount: MountedFilesystem | null = null;

  constructor(name: LocalSubject["name"], work: string, row: Row) {
    this.name = name;
    this.#work = work;
    this.#home = join(work, "local", row.dataset.name);
    this.#row = row;
  }

  get directory(): string {
    return join(this.#mount?.mountpoint ?? this.#home, DATASET);
  }

  get cached(): string[] {
    return [this.#home];
  }

  get pids(): Subject["pids"] {
    return this.#mount === null ? {} : { client: this.#mount.pid };
  }

  async start(): Promise<void> {
    if (resetUnlessKept(this.#home)) {
      mkdirSync(this.directory);
      this.#row.dataset.create?.(this.directory);
      writeFileSync(markerOf(this.#home), "");
    }
    await this.remount();
  }

  async remount(): Promise<void> {
    if (this.name === "ext4") return;
    await this.#unmount();
    this.#mount = await mountPassthroughOf(this.#work, `source=${this.#home},cache=always`);
    if (this.#mount === null) throw new Error("passthrough_ll cannot be built: install gcc and libfuse3-dev");
  }

  stage(): boolean {
    return false;
  }

  droppedBytes(): null {
    return null;
  }

  async stop(): Promise<void> {
    await this.#unmount();
    if (this.#row.dataset.create === null) rmSync(this.#home, { recursive: true, force: true });
  }

  async #unmount(): Promise<void> {
    await this.#mount?.stop();
    this.#mount = null;
  }
}

export interface KisekiBuild {
  readonly name: string;
  readonly binary: string;
  /** False for a release, which runs every row on an ordinary mount over TLS. */
  readonly isUnderTest: boolean;
  /** Further -o options. */
  readonly options: readonly string[];
}

/** A binary of kiseki, as both node and mount. */
export class KisekiSubject implements Subject {
  readonly name: string;
  readonly usesFeature: boolean;
  readonly pids: { client?: number; node?: number } = {};
  readonly #build: KisekiBuild;
  readonly #home: string;
  readonly #row: Row;
  readonly #options: string[];
  #node: Bun.Subprocess | null = null;

  constructor(build: KisekiBuild, work: string, row: Row) {
    this.name = build.name;
    this.usesFeature = build.isUnderTest && row.feature !== undefined;
    this.#build = build;
    this.#home = join(work, build.name, row.dataset.name);
    this.#row = row;
    this.#options = [...build.options];
  }

  get directory(): string {
    return join(this.#path("mnt"), DATASET);
  }

  /** For a client of the running node. */
  get access(): { address: string; credentials: string; cacheDir: string } {
    const address = readFileSync(this.#path("node/listen"), "utf8").trim();
    return { address, credentials: this.#path("t.json"), cacheDir: this.#path("cache") };
  }

  get cached(): string[] {
    return this.#row.state === "staged" ? [this.directory, this.#path("cache")] : [this.#path("node")];
  }

  async start(): Promise<void> {
    const isNew = resetUnlessKept(this.#home);
    const feature = this.usesFeature ? this.#row.feature : undefined;
    await this.#serve(feature === "tcp-direct" ? ["--transports", feature] : []);
    if (isNew) this.#createDataset();
    if (feature === "tcp-direct") this.#options.push(`transport=${feature}`);
    if (feature === "snapshot") {
      if (!existsSync(this.#path(SNAPSHOT))) {
        this.#mount();
        this.#kiseki("snapshot", "create", this.#path("mnt"), SNAPSHOT);
        writeFileSync(this.#path(SNAPSHOT), "");
      }
      this.#options.push(`snapshot=${SNAPSHOT}`);
    }
    // Each round of a cold row mounts for itself.
    if (this.#row.state !== "cold") await this.remount();
  }

  async remount(): Promise<void> {
    this.#mount();
    await Bun.sleep(MOUNT_SETTLE_MS);
  }

  stage(): boolean {
    this.#kiseki("stage", "--dataset", `/${DATASET}`, "--cache-dir", this.#path("cache"));
    return true;
  }

  droppedBytes(): number | null {
    const stats = JSON.parse(outputOf([this.#build.binary, "cache", "stats", "--json", this.#path("mnt")]));
    const blocks: number | undefined = stats.l2?.dropped;
    return blocks === undefined ? null : blocks * BLOCK_BYTES;
  }

  async stop(): Promise<void> {
    try {
      this.#unmount();
    } finally {
      this.#node?.kill();
      await this.#node?.exited;
    }
    if (this.#row.dataset.create === null) rmSync(this.#home, { recursive: true, force: true });
  }

  #path(name: string): string {
    return join(this.#home, name);
  }

  #kiseki(...words: string[]): void {
    run([this.#build.binary, ...words]);
  }

  async #serve(more: string[]): Promise<void> {
    const listen = this.#path("node/listen");
    rmSync(listen, { force: true });
    const command = [this.#build.binary, "serve", "--data-dir", this.#path("node"), "--listen", "127.0.0.1:0", "--log-level", "error"];
    const node = Bun.spawn([...command, ...more], { stdout: "ignore", stderr: "inherit", detached: true });
    this.#node = node;
    this.pids.node = node.pid;
    await until(`the node of ${this.name} listens`, () => node.exitCode !== null || existsSync(listen));
    if (node.exitCode !== null) throw new Error(`the node of ${this.name} exited with status ${node.exitCode}`);
  }

  #createDataset(): void {
    mkdirSync(this.#path("mnt"));
    this.#kiseki("tenant", "create", "t", "--ca", this.#path("node/pki"), "--out", this.#path("t.json"));
    this.#mount();
    mkdirSync(this.directory);
    this.#row.dataset.create?.(this.directory);
    this.#unmount();
    writeFileSync(markerOf(this.#home), "");
  }

  #mount(): void {
    this.#unmount();
    const { address, credentials, cacheDir } = this.access;
    const node = ["--data-addr", address, "--tenant", "t", "--credentials", credentials];
    const files = ["--cache-dir", cacheDir, "--log-file", this.#path("mount.log")];
    this.#kiseki("mount", this.#path("mnt"), ...node, ...files, ...(this.#options.length > 0 ? ["-o", this.#options.join(",")] : []));
    const stats = outputOf([this.#build.binary, "cache", "stats", "--json", this.#path("mnt")]);
    this.pids.client = Number(/"pid":\s*(\d+)/.exec(stats)?.[1]);
  }

  #unmount(): void {
    if (isMounted(this.#path("mnt"))) this.#kiseki("umount", this.#path("mnt"));
  }
}
