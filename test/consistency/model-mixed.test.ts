/**
 * Mappings, asynchronous I/O, refused writes, live upgrades and a second mount together: random sequences, the sequences that need a rule
 * of src/client/fuse/size, and its races. vm/kernel-suite.ts runs the random ones on old kernels.
 */
import { afterAll, beforeAll, beforeEach, expect, setDefaultTimeout, test } from "bun:test";
import { constants } from "node:fs";
import { join } from "node:path";
import { MIXED, MIXED_DRIVER, MIXED_QUOTA, MIXED_WITH_UPGRADES } from "../random/mixed-operations.ts";
import { MountsModel } from "../random/mounts-model.ts";
import { timeoutMs } from "../random/same-as-local.ts";
import { OPERATIONS } from "../random/settings.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { mountWithoutProbe } from "../support/mount/without-probe.ts";

const SIZE = { suite: "model-mixed", operations: OPERATIONS / 4, sequenceMax: 60 };
const RACE_ROUNDS = Math.ceil(OPERATIONS / 100);
/** Like a user's mount, this one can neither open a file by its handle nor trace an application. */
const WITHOUT_CAPABILITIES = ["setpriv", "--bounding-set=-dac_read_search,-sys_ptrace"];
/** The slots of MIXED.setup. */
const [PLAIN, APPENDER, DIRECT] = [0, 1, 2];

setDefaultTimeout(timeoutMs(OPERATIONS));

/** A mount as the driver uses it. `upgrade` is a shell command. */
interface ModelMount {
  path: string;
  upgrade: string;
  hasProbe: boolean;
}

async function mountWithProbe(node: TestNode, tenant: string, via: string[] = []): Promise<ModelMount> {
  const { path } = await TestMount.mount(node, { tenant, host: { via } });
  return { path, upgrade: `${via.join(" ")} '${KISEKI}' mount --replace '${path}'`, hasProbe: true };
}

let mounts: Record<string, ModelMount>;
beforeAll(async () => {
  const node = await TestNode.start();
  // Each pair has its own tenant, because a model's two mounts take all of a quota.
  mounts = {
    root: await mountWithProbe(node, "t"),
    user: await mountWithProbe(node, "t", WITHOUT_CAPABILITIES),
    moved: { ...(await mountWithoutProbe(node, "u")), hasProbe: false },
    peer: await mountWithProbe(node, "u"),
  };
  for (const tenant of ["t", "u"])
    await runOk(KISEKI, ["tenant", "limit", tenant, "--bytes", MIXED_QUOTA, "--data-addr", node.addr, "--ca", `${node.dataDir}/pki`]);
});
afterAll(cleanUp);
// The tests share a mount without a probe, and each live upgrade of it logs that again.
beforeEach(() => allowWarnings("cannot reach the mount by its path"));

const pathsOf = (names: string): string[] => names.split(" ").map((name) => mounts[name].path);

async function modelOf(names: string): Promise<MountsModel> {
  const model = new MountsModel(pathsOf(names), MIXED_DRIVER);
  await model.driver.call(
    "describe",
    names.split(" ").map((name) => mounts[name]),
  );
  return model;
}

const [here, there] = [0, 1].map((via) => (name: string, ...args: (string | number)[]) => ({ do: name, args, via }));
const store = here("store", PLAIN, 0, 20, 3);
const foreignAppend = [there("write", APPENDER, "sync", 0, 2_000, 2), there("fsync", APPENDER)];
const foreignTruncate = there("truncate", PLAIN, 0);
const reopen = (flags: number) => here("open", DIRECT, "f", flags);
/** The first page is cached afterwards, and only the replies to writes have given the kernel its size. */
const rewrite = [
  here("truncate", PLAIN, 0),
  here("write", PLAIN, "sync", 0, 1, 1),
  here("sendfile", PLAIN, 0, 20),
  here("write", PLAIN, "sync", 0, 40_000, 1),
];
/** Each makes the kernel take a larger size. */
const GROWING_CALLS = [
  here("chmod", PLAIN, 0o600),
  here("utime", PLAIN, 1),
  ...[1_000, 2_100, 9_000].map((size) => here("truncate", PLAIN, size)),
  here("fallocate", PLAIN, 0, 0, 9_000),
  ...[PLAIN, APPENDER, DIRECT].map((slot) => here("write", slot, "sync", 5_000, 20, 4)),
  here("stat", PLAIN),
];
const REFUSED_WRITES = [PLAIN, APPENDER, DIRECT].flatMap((slot) =>
  ["sync", "uring"].map((engine) => here("write_over_quota", slot, engine, 0)),
);

test.each([
  [
    "[ATTR-3] a hole that a mapping has filled is not skipped",
    [here("cp", PLAIN), here("seek_data", PLAIN, 0), here("stat", PLAIN)].map((look) => [
      here("truncate", PLAIN, 0),
      here("truncate", PLAIN, 70_000),
      store,
      look,
    ]),
  ],
  ["[SHARE-3] a refused write does not cut off another mount's append", REFUSED_WRITES.map((write) => [...foreignAppend, write])],
  ["[SHARE-3] a refused write does not undo another mount's truncate", REFUSED_WRITES.map((write) => [foreignTruncate, write])],
  ["[DIFF-1] a refused write does not undo a store into its page", [[store, REFUSED_WRITES[0], here("read", PLAIN, "sync", 0, 200)]]],
  [
    "[DIFF-1] a refused write does not undo a store of zeros",
    [rewrite, [...foreignAppend, ...rewrite], [...rewrite, ...foreignAppend]].map((start) => [
      ...start,
      here("store", PLAIN, 0, 20, 0),
      here("write_over_quota", DIRECT, "sync", 0),
    ]),
  ],
  ["[SHARE-3] a dirty last page keeps another mount's append", GROWING_CALLS.map((call) => [...foreignAppend, store, call])],
  [
    "[SHARE-3] a last page that was written back keeps another mount's append",
    GROWING_CALLS.map((call) => [...foreignAppend, store, here("fsync", PLAIN), store, call, here("read", PLAIN, "sync", 0, 200)]),
  ],
  [
    "[DIFF-1] a dirty page does not undo another mount's truncate",
    [
      [store, foreignTruncate],
      // The stat finds a buffered write. Through an O_DIRECT descriptor, the first page's writeback then learns of the truncate.
      ...[PLAIN, DIRECT].map((slot) => [
        there("write", PLAIN, "sync", 9_000, 20, 2),
        here("stat", PLAIN),
        here("store", slot, 100, 5_000, 3),
        there("truncate", PLAIN, 1_000),
      ]),
    ],
  ],
  [
    "[SHARE-3] a dirty page does not hide another mount's write",
    [[store, there("write", PLAIN, "sync", 50, 20, 5), here("read", PLAIN, "sync", 0, 200)]],
  ],
  [
    "[SHARE-3] an asynchronous O_DIRECT read finds another mount's append",
    [constants.O_RDONLY, constants.O_RDWR].flatMap((access) =>
      ["aio", "uring"].map((engine) => [reopen(access | constants.O_DIRECT), ...foreignAppend, here("read", DIRECT, engine, 1_000, 200)]),
    ),
  ],
  [
    "[DIFF-1] a truncate after a live upgrade keeps a store of zeros, and another mount's append",
    [
      [here("upgrade", PLAIN), here("store", PLAIN, 0, 20, 0), here("truncate", PLAIN, 3_000)],
      [
        ...foreignAppend,
        store,
        here("fsync", PLAIN),
        here("store", PLAIN, 50, 50, 0),
        here("upgrade", PLAIN),
        here("truncate", PLAIN, 3_000),
      ],
    ],
  ],
  [
    "[SHARE-3] a new mode does not uncover zeros in place of another mount's append",
    [[...foreignAppend, there("chmod", PLAIN, 0o600), store, here("fsync", PLAIN), store, here("stat", PLAIN)]],
  ],
  [
    "[SHARE-3] a follower of a truncated file does not freeze the top directory",
    ["rename", "link", "rename", "link"].map((call) => [foreignTruncate, here("name_in_top", PLAIN, call, 1)]),
  ],
  ["[ATTR-1] munmap does not undo a utime", [[store, here("utime", PLAIN, 1), here("unmap", PLAIN), here("stat", PLAIN)]]],
])("%s", async (_, sequences) => {
  for (const names of ["root user", "user root", "moved peer"]) {
    const model = await modelOf(names);
    for (const sequence of sequences) await model.check([...MIXED.setup, ...sequence]);
    await model.end();
  }
});

test.each([
  ["rotated-log", "root root root root"],
  ["rotated-log", "root root user user"],
  ["rotated-log", "user root user user"],
  ["locked-queue", "user root user user"],
])("[LOCAL-1, SHARE-3] a truncate leaves no zeros: %s, with processes on the mounts: %s", async (race, names) => {
  const paths = pathsOf(names).map((path) => join(path, `${race} ${names}`));
  await runOk("python3", [join(import.meta.dir, "size_races.py"), race, String(RACE_ROUNDS), ...paths]);
});

test("[SHARE-3] without a probe, a lookup does not hide another mount's size from a seek", async () => {
  const model = await modelOf("moved peer");
  const follow = here("name_in_top", PLAIN, "link", 1);
  const shrink = [here("truncate", PLAIN, 70_000), foreignTruncate, follow];
  const grow = [here("truncate", PLAIN, 70_000), here("truncate", PLAIN, 0), there("truncate", PLAIN, 5_000), follow];
  // A new process has not yet found out that its probe fails.
  const round = [here("upgrade", PLAIN), ...shrink, ...grow, here("upgrade", PLAIN), ...grow, ...shrink];
  await model.check([...MIXED.setup, ...round, ...round]);
  await model.end();
});

test("[SHARE-3] without a probe, cached bytes beyond the end do not hide another mount's truncate from a seek", async () => {
  const model = await modelOf("moved peer");
  const cached = [there("chmod", PLAIN, 0o600), here("write", PLAIN, "sync", 1_000, 40_000, 1), here("load", PLAIN, 4_090, 4_096)];
  const shrink = [...MIXED.setup, ...cached, there("truncate", PLAIN, 4_090)];
  // In the first round, the mount may have yet to find out that its probe fails.
  for (const more of [[], [], [here("write", PLAIN, "uring", 4_096, 1, 5)]])
    await model.check([...shrink, ...more, here("seek_end", APPENDER)]);
  await model.end();
});

test("[SHARE-3] without a probe, a lookup does not hide another mount's buffered append from a seek", async () => {
  const model = await modelOf("moved peer");
  const shrink = [here("write", PLAIN, "sync", 0, 40_000, 1), here("truncate", PLAIN, 2_500), here("upgrade", PLAIN)];
  const append = [there("utime", DIRECT, 1), there("write", PLAIN, "aio", 2_500, 1, 7), here("name_in_top", DIRECT, "link", 1)];
  for (let round = 0; round < 4; round++) await model.check([...MIXED.setup, ...shrink, ...append]);
  await model.end();
});

test("[DIFF-1, UPGRADE-1] a live upgrade keeps a store although the old process had reserved the rest of the quota", async () => {
  const model = await modelOf("moved peer");
  const dirty = [there("truncate", APPENDER, 100), there("write", DIRECT, "sync", 0, 20, 5), there("store", PLAIN, 0, 20, 4)];
  await model.check([
    ...MIXED.setup,
    there("write_over_quota", PLAIN, "sync", 0),
    ...dirty,
    there("upgrade", PLAIN),
    there("load", DIRECT, 0, 100),
  ]);
  await model.end();
});

test("[SHARE-3, DIFF-1, UPGRADE-1] random sequences with live upgrades behave as on a local disk, also without a probe", async () => {
  const model = await modelOf("moved peer");
  await model.checkRandom({ ...SIZE, ...MIXED_WITH_UPGRADES, operations: SIZE.operations / 2, shrinks: false });
});

// The single mount comes last, because it keeps all of the quota for some seconds.
test.each(["root user", "root"])(
  "[LOCAL-1, SHARE-3, DIFF-1] random sequences behave as on a local disk, on the mounts: %s",
  async (names) => {
    const model = await modelOf(names);
    await model.checkRandom({ ...SIZE, ...MIXED });
    expect(await model.driver.call("refusals", [])).toBeGreaterThan(0);
  },
);
