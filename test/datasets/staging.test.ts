/** Staging on real mounts: staged data is a snapshot, needs no node, and survives the death of the process. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { closeSync, openSync, readdirSync, readFileSync, statSync, writeSync } from "node:fs";
import { basename, join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { controlOf, poolOf, poolsIn, stage } from "../support/mount/staging.ts";

let node: TestNode;
/** Gives each test its own directory. */
let directories = 0;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

const sh = (script: string, ...args: string[]): Promise<string> => runOk("sh", ["-ec", script, "sh", ...args]);

/** A directory with files of every shape; returns its name. */
async function makeDataset(mount: TestMount): Promise<string> {
  const name = `set${++directories}`;
  await sh(
    `mkdir -p "$1/sub/deeper" "$1/empty" && cd "$1"
    for i in 1 2 3 4 5 6 7 8 9 10; do echo "small $i" > "small$i"; done
    head -c 300000 /dev/urandom > sub/medium
    head -c 20000000 /dev/urandom > large
    head -c 70000 /dev/urandom > sub/deeper/odd
    : > nothing
    ln -s sub/medium link; ln small1 hard; mkfifo pipe
    truncate -s 10000000 holes; printf middle | dd of=holes bs=1 seek=5000000 conv=notrunc 2>/dev/null
    setfattr -n user.colour -v red large
    dd if=/dev/urandom of=scattered bs=1M count=8 2>/dev/null; sync scattered
    for at in 3 77 500 1200 1900; do printf "%4096s" $at | dd of=scattered bs=4096 seek=$at conv=notrunc 2>/dev/null; done`,
    join(mount.path, name),
  );
  return name;
}

/** For the end of a test. A killed mount holds its leases for seconds, and the next test would wait for them. */
const unmountAll = async (...mounts: TestMount[]): Promise<void> => {
  for (const mount of mounts) await mount.unmount();
};

/** A directory as an application sees it: names, attributes, content and extended attributes. */
const seen = (path: string): Promise<string> =>
  sh(
    `cd "$1" && ls -lR --time-style=full-iso . && find . -type f | LC_ALL=C sort | xargs cksum && find . -type l | xargs -r readlink &&
    getfattr -d large`,
    path,
  );

test("[STAGE-1] a staged dataset ignores other mounts' changes until it is staged again", async () => {
  await using other = await TestMount.mount(node);
  const name = await makeDataset(other);
  const before = await seen(join(other.path, name));
  await using mount = await TestMount.mount(node);
  expect(await seen(join(mount.path, name))).toBe(before);
  const staged = await stage(poolOf(mount), `/${name}`);
  expect(staged).toMatchObject({ path: `/${name}`, state: "complete", files: 18 });
  await sh(
    `cd "$1" && echo changed > small1 && rm small2 && echo new > brandnew && mv sub/deeper moved && chmod 600 large && truncate -s 5 sub/medium
    head -c 20000000 /dev/urandom > large`,
    join(other.path, name),
  );
  const after = await seen(join(other.path, name));
  expect(after).not.toBe(before);
  // meta_ttl_ms has no effect on staged data.
  await Bun.sleep(200);
  await dropKernelCache(mount);
  expect(await seen(join(mount.path, name))).toBe(before);
  await stage(poolOf(mount), `/${name}`);
  expect(await seen(join(mount.path, name))).toBe(after);
  // After the release, the mount immediately shows the same state as other mounts.
  await sh('echo again > "$1"', join(other.path, name, "small1"));
  expect(await sh('cat "$1"', join(mount.path, name, "small1"))).toBe("changed\n");
  await controlOf(poolOf(mount)).release({ path: `/${name}` });
  expect(await sh('cat "$1"', join(mount.path, name, "small1"))).toBe("again\n");
  expect(readdirSync(join(poolOf(mount), "files"))).toEqual([]);
  expect(readdirSync(join(poolOf(mount), "staging"))).toEqual([]);
  await unmountAll(other, mount);
});

test("[STAGE-2] a mount's own changes to its staged dataset are visible at once, on every mount", async () => {
  await using other = await TestMount.mount(node);
  const name = await makeDataset(other);
  await using mount = await TestMount.mount(node);
  await stage(poolOf(mount), `/${name}`);
  const [here, there] = [join(mount.path, name), join(other.path, name)];
  // Another mount writes first. This mount's changes apply to the node's current state.
  await sh('cd "$1" && echo theirs >> small3 && touch theirs', there);
  await sh(
    `cd "$1" && echo mine >> small3 && echo mine > small4 && touch mine && rm small5 && mv small6 renamed && mkdir sub/new && chmod 640 large &&
    printf HEAD | dd of=large conv=notrunc 2>/dev/null`,
    here,
  );
  expect(await sh('cd "$1" && cat small3 small4 && head -c 4 large && stat -c %a large && ls', here)).toBe(
    await sh('cd "$1" && cat small3 small4 && head -c 4 large && stat -c %a large && ls', there),
  );
  expect(await sh('cat "$1"', join(there, "small3"))).toBe("small 3\ntheirs\nmine\n");
  expect(await seen(here)).toBe(await seen(there));
  await unmountAll(other, mount);
});

const python = (script: string, ...args: string[]): Promise<string> =>
  runOk("python3", ["-c", `import fcntl, os, sys\n${script}`, ...args]);
/** Ways to add 1 to the number in a file. */
const INCREMENTS = {
  "flock(1)": (path: string) => sh(`flock "$1" sh -c 'n=$(cat "$0"); echo $((n + 1)) > "$0"' "$1"`, path),
  "flock(1) and a rename": (path: string) => sh(`flock "$1" sh -c 'echo $(($(cat "$0") + 1)) > "$0.new"; mv "$0.new" "$0"' "$1"`, path),
  "an open for writing": (path: string) =>
    python("f = open(sys.argv[1], 'r+'); n = int(f.read()); f.seek(0); print(n + 1, file=f); f.close()", path),
  "a shared fcntl lock": (path: string) =>
    python("f = open(sys.argv[1]); fcntl.lockf(f, fcntl.LOCK_SH); n = int(f.read()); print(n + 1, file=open(sys.argv[1], 'w'))", path),
};

test("[STAGE-17] a lock or an open for writing shows the current version of a staged file", async () => {
  await using other = await TestMount.mount(node);
  await using mount = await TestMount.mount(node);
  for (const [how, add] of Object.entries(INCREMENTS)) {
    for (const addThere of [INCREMENTS["flock(1)"], INCREMENTS["flock(1) and a rename"]]) {
      const name = `set${++directories}`;
      const [here, there] = [join(mount.path, name, "counter"), join(other.path, name, "counter")];
      await sh('mkdir "$1"; echo 9 > "$1/counter"; sync "$1"', join(other.path, name));
      await stage(poolOf(mount), `/${name}`);
      expect(await sh('cat "$1"', here)).toBe("9\n");
      for (const round of [addThere, INCREMENTS["flock(1) and a rename"]]) {
        await round(there);
        // A descriptor of a replaced file is stale, as on NFS, so the application must open the name again.
        await add(here).catch((error) => (/fcntl.lockf.*Stale file handle/s.test(error.message) ? add(here) : Promise.reject(error)));
      }
      expect([how, await sh('cat "$1"', there)]).toEqual([how, "13\n"]);
    }
  }
  await unmountAll(other, mount);
});

test("[STAGE-17] a lock leaves an unchanged file staged, and a file that is open for writing is not staged", async () => {
  await using other = await TestMount.mount(node);
  await using mount = await TestMount.mount(node);
  const name = `set${++directories}`;
  const [here, there] = [join(mount.path, name), join(other.path, name)];
  await sh('mkdir "$1"; cd "$1"; for name in locked open rotated; do echo old > $name; done; sync .', there);
  const open = openSync(join(here, "open"), "r+");
  try {
    await stage(poolOf(mount), `/${name}`);
    await sh('flock -s "$1/locked" true', here);
    await sh('cd "$1"; echo new > locked; echo new > open; mv rotated rotated.1; echo new > rotated', there);
    expect([await sh('cat "$1/locked"', here), readFileSync(open, "utf8")]).toEqual(["old\n", "new\n"]);
  } finally {
    closeSync(open);
  }
  await sh('echo mine >> "$1/rotated"', here);
  expect(await sh('cd "$1"; cat rotated.1 rotated', there)).toBe("old\nnew\nmine\n");
  // A file that has left the dataset earlier is renamed later.
  await stage(poolOf(mount), `/${name}`);
  await sh(': >> "$1/rotated"', here);
  await sh('cd "$1"; mv rotated rotated.2; echo newer > rotated', there);
  await sh('echo mine >> "$1/rotated"', here);
  expect(await sh('cat "$1/rotated"', there)).toBe("newer\nmine\n");
  await stage(poolOf(mount), `/${name}`);
  await sh(': >> "$1/rotated"', here);
  await sh('cd "$1"; mv rotated rotated.3', there);
  expect(await sh('ls -l "$1"', here)).toBe(await sh('ls -l "$1"', there));
  await unmountAll(other, mount);
});

test("[STAGE-3] with the node stopped, everything in a dataset can be listed and read, mapped too", async () => {
  await using other = await TestMount.mount(node);
  const name = await makeDataset(other);
  await sh('mkdir -p "$1/way/to" && mv "$1/$2" "$1/way/to/"', other.path, name);
  const before = await seen(join(other.path, "way/to", name));
  await using mount = await TestMount.mount(node);
  await stage(poolOf(mount), `/way/to/${name}`);
  await node.stop();
  try {
    await dropKernelCache(mount);
    expect(await seen(join(mount.path, "way/to", name))).toBe(before);
    const mapped = 'import mmap,sys; f=open(sys.argv[1],"rb"); sys.stdout.buffer.write(mmap.mmap(f.fileno(),0,prot=mmap.PROT_READ)[:])';
    const sum = await sh('python3 -c "$1" "$2" | cksum', mapped, join(mount.path, "way/to", name, "large"));
    expect(before).toContain(`${sum.trim()} ./large\n`);
    expect((await sh('ls -R "$1"', join(mount.path, "way/to", name))).includes("deeper")).toBe(true);
    expect((await run("df", [mount.path])).status).toBe(0);
  } finally {
    await node.restart();
  }
  await sh('echo back > "$1"', join(mount.path, "back"));
  await unmountAll(other, mount);
});

/**
 * Returns a dataset, its description, and its pool, left by a mount after kill -9. `adopting`: the options of a mount that adopts the pool.
 */
async function leavePool(other: TestMount) {
  const name = await makeDataset(other);
  const before = await seen(join(other.path, name));
  const cacheDir = tempDirectory("cache-");
  const first = await TestMount.mount(node, { args: ["--cache-dir", cacheDir] });
  const [pool = ""] = poolsIn(cacheDir);
  await stage(pool, `/${name}`);
  await first.kill();
  return { name, before, pool, adopting: { args: ["--cache-dir", cacheDir, "-o", `pool_id=${basename(pool)}`] } };
}

test("[STAGE-4] a pool left by kill -9 needs no node once it is adopted, and corrupt images are refetched", async () => {
  await using other = await TestMount.mount(node);
  const { name, before, pool, adopting } = await leavePool(other);
  const second = await TestMount.mount(node, adopting);
  await node.stop();
  try {
    expect(await seen(join(second.path, name))).toBe(before);
    await second.kill();
  } finally {
    await node.restart();
  }
  // A flipped bit in each image and in the pack.
  for (const file of readdirSync(join(pool, "files"))) flipByte(join(pool, "files", file), 1_000);
  await using third = await TestMount.mount(node, adopting);
  expect(await seen(join(third.path, name))).toBe(before);
  const { datasets, l2 } = await controlOf(pool).stats();
  expect(datasets).toMatchObject([{ path: `/${name}`, state: "incomplete" }]);
  expect(l2?.faults.crc).toBeGreaterThanOrEqual(1);
  expect(await stage(pool, `/${name}`)).toMatchObject({ state: "complete" });
  await unmountAll(other, third);
});

test("with a corrupt manifest, reads fall back to the node", async () => {
  await using other = await TestMount.mount(node);
  const { name, before, pool, adopting } = await leavePool(other);
  for (const file of readdirSync(join(pool, "staging"))) {
    const path = join(pool, "staging", file);
    // Corrupts the encrypted records, and other parts too.
    for (let at = 9_000; at < statSync(path).size; at += 5_000) flipByte(path, at);
  }
  await using second = await TestMount.mount(node, adopting);
  expect(await seen(join(second.path, name))).toBe(before);
  expect(await stage(pool, `/${name}`)).toMatchObject({ state: "complete" });
  await unmountAll(other, second);
});

function flipByte(path: string, at: number): void {
  const bytes = readFileSync(path);
  const fd = openSync(path, "r+");
  writeSync(fd, Uint8Array.of((bytes[at] ?? 0) ^ 0xff), 0, 1, at);
  closeSync(fd);
}

test("[STAGE-5] a dataset of any depth is staged; one that is missing or does not fit gives an error, and nothing is kept", async () => {
  await using mount = await TestMount.mount(node, { args: ["-o", "cache_l2_max=24M,cache_mode=pinned"] });
  const pool = poolOf(mount);
  await sh('d=$1/fits/$(seq -s / 100); mkdir -p "$d" && echo x > "$d/x"', mount.path);
  await expect(stage(pool, "/missing")).rejects.toThrow("/missing: no such file or directory");
  expect(await stage(pool, "/fits")).toMatchObject({ state: "complete", files: 1 });
  await sh('head -c 8000000 /dev/urandom > "$1/kept" && head -c 30000000 /dev/urandom > "$1/big"', mount.path);
  await stage(pool, "/kept");
  await expect(stage(pool, "/big")).rejects.toThrow("CacheCapacityExceeded");
  const { datasets } = await controlOf(pool).stats();
  expect(datasets.map(({ path, state }) => [path, state])).toEqual([
    ["/fits", "complete"],
    ["/kept", "complete"],
  ]);
  // The data is still served.
  expect(await sh('wc -c < "$1/big"', mount.path)).toBe("30000000\n");
  await unmountAll(mount);
});

test("[STAGE-7] the targets of symbolic links are staged with their dataset, and links that lead outside it are reported", async () => {
  await using own = await TestNode.start();
  await using mount = await TestMount.mount(own);
  await using other = await TestMount.mount(own);
  await sh(
    `cd "$1"; mkdir -p hub/blobs hub/snapshots/abc hub/extra/deep hub/passed; cd hub
    for name in direct chained absolute nested unused; do yes $name | head -c 100000 > blobs/$name; done
    echo config > extra/deep/config; ln -s ../../blobs/nested extra/deep/nested; ln -s ../../snapshots/abc extra/deep/back; ln -s chained blobs/latest
    cd snapshots/abc
    ln -s ../../blobs/direct direct; ln -s direct twice; ln -s ../../passed/../blobs/latest chained; ln -s "$2/hub/blobs/absolute" absolute; ln -s ../../extra extra
    ln -s /etc/passwd outside; ln -s ../../../../x above; ln -s nothing dangling; ln -s loop loop; ln -s .. parent`,
    other.path,
    mount.path,
  );
  const read = (at: TestMount): Promise<string> =>
    sh(
      'cd "$1/hub/snapshots/abc"; sha256sum direct twice chained absolute extra/deep/config extra/deep/nested extra/deep/back/direct',
      at.path,
    );
  const expected = await read(other);
  const { status, stderr } = await run(KISEKI, ["stage", join(mount.path, "hub/snapshots/abc")]);
  expect(
    stderr
      .split("\n")
      .filter((line) => line.includes("not staged"))
      .sort(),
  ).toEqual(
    [
      "above: not staged: its target ../../../../x is outside the namespace",
      "dangling: not staged: its target nothing does not exist",
      "loop: not staged: its target loop leads through too many symbolic links",
      "outside: not staged: its target /etc/passwd is outside the namespace",
      "parent: not staged: its target .. contains the dataset; stage it instead",
    ].map((line) => `kiseki: /hub/snapshots/abc/${line}`),
  );
  expect([status, (await controlOf(poolOf(mount)).status()).datasets[0]?.bytes]).toEqual([0, 400_007]);
  await other.unmount();
  await own.stop();
  expect(await read(mount)).toBe(expected);
});
