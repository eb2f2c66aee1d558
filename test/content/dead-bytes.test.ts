/** Overwritten bytes are freed (src/client/fs/write/compaction). A mount that frees none gives the baseline, and files for `kiseki compact`. */

import { beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { SEED } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import { KISEKI, runOk, type TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { PosixLab, py } from "../support/posix/posix.ts";
import { ALICE, BOB, mountForUsers, ROOT, runAs, runOkAs } from "../support/posix/users.ts";

/** No chunk is deleted, so the tenant's usage is the sum of the uploads. */
const lab = new PosixLab({ node: { args: ["--gc-grace", "1h"] } });
let mount: TestMount;
let old: TestMount;

const limit = async (node: TestNode, ...args: string[]): Promise<number> =>
  JSON.parse(await runOk(KISEKI, ["tenant", "limit", "t", ...args, "--json", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]))
    .used.bytes;
const uploadedBytes = (): Promise<number> => limit(lab.node);
const usedBytes = (): Promise<number> => limit(lab.node, "--namespace", "default");
const sh = (script: string, on = mount): Promise<string> => runOkAs(ROOT, on.path, script);
const json = async (words: string, on = mount) => JSON.parse(await sh(`kiseki ${words} --json`, on));
const stateOf = (path: string, on: TestMount): Promise<string> =>
  sh(`find ${path} -type f -printf '%p %s %b %T@ %C@\\n' | sort; find ${path} -type f -exec md5sum {} + | sort`, on);
/** A file of one chunk, cut to this size. */
const cut = (path: string, size: string): string => `head -c 4M /dev/urandom > ${path}; truncate -s ${size} ${path}; sync ${path}`;

beforeAll(async () => {
  mount = await mountForUsers(lab.node, "allow_other");
  const binary = join(tempDirectory("source-"), "kiseki");
  writeFileSync(binary, `#!/bin/sh\nexec "${process.execPath}" "${join(import.meta.dir, "../../src/main.ts")}" "$@"\n`, { mode: 0o755 });
  const env = { BUN_OPTIONS: `--preload=${join(import.meta.dir, "no-compaction.ts")}` };
  old = await mountForUsers(lab.node, "allow_other", { binary, env });
  await limit(lab.node, "--namespace", "default", "--bytes", "2G");
}, 600_000);

/** Each defines write(), and is_right() for the result. Their content depends on the directory, so that two runs share no chunk. */
const WORKLOADS = {
  zip: py`
    import zipfile
    members = [(f"{'results/' * 50}{n}", data.randbytes(200)) for n in range(1060)]
    def write():
        put("f")
        for some in [members[:1000]] + [[one] for one in members[1000:]]:
            with open("f", "r+b", 1 << 20) as file, zipfile.ZipFile(file, "a") as archive:
                for name, content in some: archive.writestr(name, content)
    def is_right():
        with zipfile.ZipFile("f") as archive: return [(name, archive.read(name)) for name in archive.namelist()] == members
  `,
  sqlite: py`
    import sqlite3
    rounds = [[(n, data.randbytes(1000)) for n in rows] for rows in [range(3000)] + [dice.sample(range(3000), 100) for _ in range(60)]]
    def write():
        db = sqlite3.connect("f"); db.execute("pragma journal_mode = memory"); db.execute("create table t(n integer primary key, v)")
        for rows in rounds: db.executemany("replace into t values(?, ?)", rows); db.commit()
        db.close()
    def is_right(): return dict(sqlite3.connect("f").execute("select * from t")) == dict(sum(rounds, []))
  `,
  // Across the end of a region, so that two records use each chunk.
  random: py`
    pages = [((60 << 20) + n * 4096, data.randbytes(4096)) for n in [*range(2048), *dice.choices(range(2048), k=10_240)]]
    def write():
        with open("f", "wb", 0) as file:
            for i, (at, page) in enumerate(pages):
                os.pwrite(file.fileno(), page, at)
                if i % 256 == 255: os.fsync(file.fileno())
    def is_right(): return with_fd("f", os.O_RDONLY, lambda fd: os.pread(fd, 9 << 20, 60 << 20)) == b"".join(dict(pages).values())
  `,
  cut: py`
    a, b = data.randbytes(4 << 20), data.randbytes(4 << 20)
    def write():
        put("truncated", a); os.truncate("truncated", 4096)
        put("punched", b); with_fd("punched", os.O_RDWR, lambda fd: fallocate(fd, 3, 100, len(b) - 200))
    def is_right(): return get("truncated") == a[:4096] and get("punched") == b[:100] + bytes(len(b) - 200) + b[-100:]
  `,
};

test.each(Object.entries(WORKLOADS))(
  "[COMPACT-1, COMPACT-4] %s: the space is bounded, and kiseki compact treats older files",
  async (name, workload) => {
    const python = (on: TestMount, directory: string, call: string): Promise<string[]> =>
      lab.python(
        join(on.path, directory),
        `import random\ndice, data = random.Random(${SEED}), random.Random("${directory}")\n${workload}\n${call}`,
      );
    const write = async (on: TestMount, directory: string): Promise<{ uploaded: number; used: number }> => {
      const before = { uploaded: await uploadedBytes(), used: await usedBytes() };
      await sh(`mkdir ${directory}`, on);
      await python(on, directory, "write()");
      await sh("sync .", on);
      return before;
    };
    const aged = `${name}-aged`;
    const first = await write(old, aged);
    const second = await write(mount, name);
    const { storedBytes: liveBytes } = await json(`du ${name}`);
    await until(async () => (await usedBytes()) - second.used <= 2 * liveBytes + 256 * KIB, "the dead bytes to be freed");
    expect((await uploadedBytes()) - second.uploaded).toBeLessThan(2 * (second.uploaded - first.uploaded));
    expect(await python(old, name, "print(is_right())")).toEqual(["True"]);

    const [before, state] = [await json(`du --physical ${aged}`), await stateOf(aged, old)];
    expect(before.physicalBytes).toBeGreaterThan(3 * liveBytes);
    expect(before.physicalBytes / (second.used - first.used)).toBeWithin(0.99, 1.01);
    const report = await json(`compact ${aged}`);
    const after = await json(`du --physical ${aged}`);
    expect(report).toMatchObject({ files: before.files, compacted: before.files, sharedBytes: 0 });
    expect(report.freedBytes / (before.physicalBytes - after.physicalBytes)).toBeWithin(0.99, 1.01);
    expect(after.physicalBytes).toBeLessThan(1.1 * liveBytes + 16 * KIB);
    expect(await stateOf(aged, old)).toBe(state);
    expect(await json(`compact ${aged}`)).toMatchObject({ compacted: 0, copiedBytes: 0 });
  },
);

test("[COMPACT-1] an unmount right after a change still frees its dead bytes", async () => {
  await using brief = await mountForUsers(lab.node, "allow_other");
  await sh("head -c 1M /dev/urandom > brief; truncate -s 10 brief", brief);
  await brief.unmount();
  expect((await json("du --physical brief")).physicalBytes).toBeLessThan(8 * KIB);
});

test("[COMPACT-3] a chunk of a snapshot or a copy stays unless little of it is live, and is never copied twice", async () => {
  const asTenant = `--data-addr ${lab.node.addr} --credentials ${await lab.node.credentials("t")}`;
  await sh(
    `mkdir kept; ${cut("kept/half", "2M")}; ${cut("kept/little", "64K")}; kiseki snapshot create s --namespace default ${asTenant}`,
    old,
  );
  await sh(`${cut("kept/copied", "2M")}; cp kept/copied copy; sync copy`, old);
  const report = await json("compact kept");
  expect(report).toMatchObject({ files: 3, compacted: 1, copiedBytes: 64 * KIB, freedBytes: 0 });
  expect(report.sharedBytes).toBeWithin(7.9 * MIB, 8 * MIB);
  expect(await sh("kiseki compact kept")).toEndWith(
    "/kept: compacted 0 of 3 files, copied 0 B, freed 0 B; snapshots or copies keep 4.0 MiB\n",
  );
  await sh("cmp kept/little .kiseki/snapshots/s/kept/little");
  expect((await json("du --physical .kiseki/snapshots/s/kept")).physicalBytes).toBeWithin(8 * MIB, 8.1 * MIB);
  await sh(`rm copy; sync .; kiseki snapshot delete s --namespace default ${asTenant}`);
  await until(async () => (await json("compact kept")).sharedBytes === 0, "the other references to end");
  expect((await json("du --physical kept")).physicalBytes).toBeWithin(4 * MIB, 4.1 * MIB);
});

test("[COMPACT-10] kiseki compact puts scattered bytes in order, unless a copy shares them or the quota is short", async () => {
  const scatter = py`
    import random
    data = os.urandom(8 << 20)
    with open("scattered", "wb", 0) as file:
        for at in random.Random(1).sample(range(0, len(data), 1 << 14), 512): os.pwrite(file.fileno(), data[at:][:1 << 14], at)
  `;
  await lab.python(mount.path, scatter);
  const state = await stateOf("scattered", old);
  await sh("cp scattered scattered-copy; sync scattered-copy");
  expect(await json("compact scattered")).toMatchObject({ compacted: 0 });
  await sh("rm scattered-copy; sync .");
  await limit(lab.node, "--namespace", "default", "--bytes", `${(await usedBytes()) + 6 * MIB}`);
  await using tight = await mountForUsers(lab.node, "allow_other");
  expect(await json("compact scattered", tight)).toMatchObject({ compacted: 0 });
  expect(await sh("kiseki compact scattered 2>&1", tight)).toContain("scattered: 8.0 MiB were not put in order; try again");
  await tight.unmount();
  await limit(lab.node, "--namespace", "default", "--bytes", "2G");
  await until(async () => (await json("compact scattered")).copiedBytes === 8 * MIB, "the copy's references to end");
  expect((await json("du --physical scattered")).physicalBytes).toBeWithin(8 * MIB, 8.01 * MIB);
  expect(await stateOf("scattered", old)).toBe(state);
  expect(await json("compact scattered")).toMatchObject({ compacted: 0 });
});

test("[COMPACT-4] kiseki compact needs write access, a writable mount and some space, and continues after a failure", async () => {
  await sh(
    `mkdir users; cd users; ${cut("alices", "1K")}; ${cut("bobs", "1K")}; chown ${ALICE.uid} alices; chown ${BOB.uid} bobs; ln bobs link`,
    old,
  );
  const failure = (message: string) => ({ status: 1, stderr: expect.stringContaining(message) });
  const throughBind = `unshare -m bash -ec 'mount --bind -o ro users users; /proc/self/fd/9 compact users'`;
  expect(await runAs(ROOT, mount.path, throughBind)).toMatchObject(failure("alices: the mount is read-only"));
  expect(await runAs(BOB, mount.path, "kiseki compact absent users")).toEqual({
    status: 1,
    stdout: `${mount.path}/users: compacted 1 of 2 files, copied 1.0 KiB, freed 4.0 MiB\n`,
    stderr: `kiseki: ${mount.path}/absent: no such file or directory\nkiseki: ${mount.path}/users/alices: permission denied\n`,
  });
  await limit(lab.node, "--namespace", "default", "--bytes", "1M");
  // It has no credit from before the limit.
  await using full = await mountForUsers(lab.node, "allow_other");
  expect(await runAs(ALICE, full.path, "kiseki compact users")).toMatchObject(failure("alices: the quota has no space"));
  await limit(lab.node, "--namespace", "default", "--bytes", "2G");
  expect(await json("compact users", full)).toMatchObject({ compacted: 1 });
});

test("kiseki du --physical takes a directory whose names exceed one request, and only it has the figure", async () => {
  await sh(`mkdir many; for n in $(seq -f '%0200g' 150); do printf %1000s > many/$n$'\\xff\\1'; done`);
  expect((await json("du --physical many")).physicalBytes).toBeWithin(150 * 1_000, 150 * 1_200);
  expect(await sh("kiseki du --physical --by-owner -h many")).toMatch(/STORED +PHYSICAL +FILES.*\n.* 168 KiB +150 +1 +user root/);
  expect(await json("du many")).not.toContainKey("physicalBytes");
});

test.each([
  ["namespace", ["--namespace", "default"]],
  ["tenant", []],
])("[COMPACT-8] a write at the quota of its %s gets the space of dead bytes", async (_, args) => {
  await using node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  await node.credentials("t");
  await limit(node, ...args, "--bytes", "3M");
  await using tight = await mountForUsers(node, "allow_other");
  // Each write leaves 1,000 bytes of the previous one alive.
  const write = py`
    with open("f", "wb", 0) as file:
        for i in range(16): os.pwrite(file.fileno(), bytes([i]) * 500_000, i * 1000); os.fsync(file.fileno())
    print(get("f") == b"".join(bytes([i]) * 1000 for i in range(15)) + bytes([15]) * 500_000)
  `;
  expect(await lab.python(tight.path, write)).toEqual(["True"]);
});
