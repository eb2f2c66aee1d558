/** The clients of an upgrade: one mount of each release. Each has a writer, a held lock and a staged dataset. */

import { expect } from "bun:test";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { mountpoint } from "../support/cli.ts";
import { KISEKI, run, runOk, TestMount } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { Locker } from "../support/posix/locker.ts";
import { RELEASE } from "../support/releases.ts";
import { Writer } from "./writer.ts";

const REPLACE_TIMEOUT_MS = 120_000;
/** A slow writer notices within this time that it should speed up. */
const SPEED_UP_MS = 60;
const DATASET = "/dataset";

type Store = Parameters<typeof TestMount.mount>[0];

interface HeldLock {
  expectHeld(): Promise<void>;
  release(): Promise<void>;
}

/** An exclusive lock held through `holder`, which an application on `other` cannot get. */
async function holdLock(name: string, holder: TestMount, other: TestMount): Promise<HeldLock> {
  const [owner, rival] = [new Locker(), new Locker()];
  expect(await owner.all(`open f ${holder.path}/${name} O_RDWR`, "flock f ex")).toEqual(["ok", "ok"]);
  expect(await rival.do(`open f ${other.path}/${name} O_RDWR`)).toBe("ok");
  return {
    expectHeld: async () => {
      expect(await rival.do("flock f ex")).toBe("EAGAIN");
      expect(await owner.all("write f held", "fsync f")).toEqual(["4", "ok"]);
    },
    release: async () => {
      expect(await owner.do("close f")).toBe("ok");
      expect(await rival.all("flock f ex wait", "read f", "close f")).toEqual(["ok", "held", "ok"]);
      await Promise.all([owner.end(), rival.end()]);
    },
  };
}

const statsOf = async (mount: TestMount): Promise<unknown> => JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"]));

export class Site {
  readonly #old: TestMount;
  readonly #current: TestMount;
  readonly #writers: Writer[];
  readonly #locks: HeldLock[] = [];

  private constructor(old: TestMount, current: TestMount) {
    this.#old = old;
    this.#current = current;
    this.#writers = [new Writer(old, "from-old"), new Writer(current, "from-current")];
  }

  static async start(store: Store, oldBinary: string, args: string[] = []): Promise<Site> {
    const old = await TestMount.mount(store, { binary: oldBinary, path: mountpoint(), args });
    const current = await TestMount.mount(store, { path: mountpoint(), args });
    await runOk("sh", ["-c", 'mkdir "$1" && echo staged > "$1/file" && sync "$1/file"', "sh", join(old.path, DATASET)]);
    for (const { cacheDir } of [old, current]) await runOk(KISEKI, ["stage", "--dataset", DATASET, "--cache-dir", cacheDir]);
    const site = new Site(old, current);
    site.#locks.push(await holdLock("locked-by-old", old, current));
    site.#locks.push(await holdLock("locked-by-current", current, old));
    await site.expectWorking("mounting");
    return site;
  }

  get mounts(): readonly [old: TestMount, current: TestMount] {
    return [this.#old, this.#current];
  }

  /** Runs a step with the writers at their full pace. Between such steps they write slowly, except in a long run. */
  async underLoad<T>(step: () => Promise<T>): Promise<T> {
    for (const writer of this.#writers) writer.speedUp();
    await Bun.sleep(SPEED_UP_MS);
    try {
      return await step();
    } finally {
      if (!IS_LONG) for (const writer of this.#writers) writer.slowDown();
    }
  }

  /** The writers continue, the locks hold, and each mount sees what the other one has just closed. */
  async expectWorking(after: string): Promise<void> {
    await this.underLoad(() => Promise.all(this.#writers.map((writer) => writer.expectProgress(after))));
    for (const lock of this.#locks) await lock.expectHeld();
    for (const [from, to] of [
      [this.#old, this.#current],
      [this.#current, this.#old],
    ] as const) {
      const text = `${after} ${from.path}`;
      await runOk("tee", [join(from.path, "shared")], { stdin: text });
      expect(await runOk("cat", [join(to.path, "shared"), join(to.path, DATASET, "file")])).toBe(`${text}staged\n`);
    }
  }

  /** Call it once the nodes are upgraded. */
  async replaceMounts(): Promise<void> {
    expect(await statsOf(this.#old)).toMatchObject({ version: RELEASE.version });
    for (const mount of [this.#old, this.#current]) {
      const { pid } = mount;
      const replaced = await this.underLoad(() => run(KISEKI, ["mount", "--replace", mount.path], { timeoutMs: REPLACE_TIMEOUT_MS }));
      expect(replaced).toMatchObject({ status: 0, stderr: "" });
      expect(mount.pid).not.toBe(pid);
      expect(await statsOf(mount)).toMatchObject({ version: VERSION, datasets: [{ path: DATASET }] });
      await this.expectWorking(`replacing ${mount.path}`);
    }
  }

  /** Hands both mounts to the last release. */
  async rollBackMounts(oldBinary: string): Promise<void> {
    for (const mount of this.mounts) {
      await this.underLoad(() => runOk(oldBinary, ["mount", "--replace", mount.path], { timeoutMs: REPLACE_TIMEOUT_MS }));
      expect(await statsOf(mount)).toMatchObject({ version: RELEASE.version, datasets: [{ path: DATASET }] });
      await this.expectWorking(`rolling back ${mount.path}`);
    }
  }

  /** Ends the applications. A fresh mount, with an empty cache, then shows everything that they wrote. */
  async expectNothingLost(store: Store): Promise<void> {
    await Promise.all(this.#writers.map((writer) => writer.finish()));
    for (const lock of this.#locks) await lock.release();
    await this.#old.unmount();
    await this.#current.unmount();
    const fresh = await TestMount.mount(store);
    for (const writer of this.#writers) await writer.expectAllIn(fresh);
    await runOk(KISEKI, ["fsck", fresh.path]);
    await fresh.unmount();
  }
}
