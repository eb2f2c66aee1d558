/** Syncs and restores generated pairs of trees, with links, changes of type, overlaps, quotas and injected errors. */
import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { linkSync, mkdtempSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { FsError } from "#client/fs/posix/errno.ts";
import { CommandError } from "#common/process/failure.ts";
import { TestNode } from "#node/testing/node.ts";
import { IS_LONG } from "#test/support/long.ts";
import { openDestination, openSource, parseEndpoint } from "./endpoints.ts";
import { isFull } from "./failures.ts";
import { parseLocation } from "./location.ts";
import { OldVersions } from "./old-versions.ts";
import type { OpenNamespaces } from "./open-locations.ts";
import { Restore } from "./restore.ts";
import type { SyncOptions } from "./run.ts";
import type { SyncResult } from "./sync.ts";
import { syncEndpoints } from "./sync-endpoints.ts";
import { type Description, describeTree, fillRandomly, inodesOf, NAMES, pick, withLinkGroups } from "./testing/random-trees.ts";
import { TestTenant } from "./testing/tenant.ts";
import type { Directory } from "./tree.ts";
import { VfsDirectory, VfsTree } from "./vfs-tree.ts";

const ROUNDS = IS_LONG ? 1_000 : 40;
const TIMEOUT_MS = ROUNDS * 3_000;
/** Long enough for the work on another name to start first. */
const LATE_LOOKUP_MS = 50;

const top = mkdtempSync(join(tmpdir(), "sync-random-"));
let node: TestNode;
let tenant: TestTenant;
let namespaces: OpenNamespaces;
let count = 0;
beforeAll(async () => {
  node = await TestNode.start();
  tenant = await TestTenant.create(node);
  namespaces = await tenant.open("kiseki://default");
  // Deleted inodes are free at once.
  spyOn(VfsTree.prototype, "freeingDelayMs").mockResolvedValue(0);
});
afterAll(async () => {
  await namespaces[Symbol.asyncDispose]();
  await node.stop();
  rmSync(top, { recursive: true });
});

const local = (): string => join(top, String(count++));
const remote = (): string => `kiseki://default/${count++}`;
const create = (path: string): Promise<Directory> => openDestination(parseEndpoint(path), namespaces, { isDryRun: false, isPrivate: true });

async function described(path: string): Promise<Description> {
  using directory = (await openSource(parseEndpoint(path), namespaces)).directory;
  return await describeTree(directory);
}

async function generated(path: string): Promise<Description> {
  using directory = await create(path);
  await fillRandomly(directory);
  return await describeTree(directory);
}

async function sync(from: string, to: string, options: SyncOptions): Promise<SyncResult> {
  const source = parseEndpoint(from);
  const opened = await openSource(source, namespaces);
  using _closed = opened.directory;
  return await syncEndpoints({ source, destination: parseEndpoint(to), namespaces, options, isForced: true }, opened);
}

type Outcome = "ok" | "failed" | "full" | "refused";

async function outcomeOf(run: Promise<SyncResult>): Promise<Outcome> {
  try {
    return (await run).failures === 0 ? "ok" : "failed";
  } catch (error) {
    if (isFull(error)) return "full";
    if (error instanceof CommandError) return "refused";
    throw error;
  }
}

/** Until it is disposed, one kind of call fails in all trees like that of `path`. Only a verification can find lost writes. */
async function injectError(path: string, mayLoseWrites: boolean): Promise<Disposable> {
  using sample = await create(path);
  const prototype = Object.getPrototypeOf(sample);
  const [call, victim] = [pick(["openFile", "openDirectory", "createFile", "mkdir", "symlink", "link"]), pick(NAMES)];
  const original = prototype[call];
  prototype[call] = async function (name: string, ...rest: unknown[]) {
    if (call.startsWith("open") && name !== victim) return await original.call(this, name, ...rest);
    if (call !== "createFile" || !mayLoseWrites) throw new FsError("EIO");
    return Object.assign(await original.call(this, name), { write: async () => {} });
  };
  return { [Symbol.dispose]: () => void Object.assign(prototype, { [call]: original }) };
}

/** Limits the inodes to about those of the result. Returns whether that fits. */
async function limitInodes(
  stack: AsyncDisposableStack,
  wanted: Description,
  before: Description,
  spare = pick([-1, 0, 0, 1, 3]),
): Promise<boolean> {
  await namespaces.opened.filesystem.syncAll();
  const used = await tenant.limitInodes("default", null);
  await tenant.limitInodes("default", used - inodesOf(before) + inodesOf(wanted) + spare);
  stack.defer(async () => void (await tenant.limitInodes("default", null)));
  return spare >= 0;
}

/** A file may have been replaced by its new version. */
function expectNothingDeleted(before: Description, after: Description, wanted: Description, context: string): void {
  for (const [path, { isDirectory, content }] of Object.entries(before)) {
    expect(after[path]?.isDirectory, `${context}: ${path}`).toBe(isDirectory);
    if (wanted[path]?.isDirectory !== false) expect(after[path].content, `${context}: ${path}`).toBe(content);
  }
}

test(
  "[SYNC-1, SYNC-4, SYNC-8] success means equal trees, the source never changes, and a failure deletes nothing",
  async () => {
    const seen = new Set<Outcome>();
    for (let round = 0; round < 2 * ROUNDS; round++) {
      const trouble = pick(["none", "error", "error", "quota", "few deletions"]);
      const [from, to] = [pick([local, remote])(), trouble === "quota" ? remote() : pick([local, remote])()];
      const [wanted, before] = [await generated(from), await generated(to)];
      const deletion = pick([{}, { deletes: true }, { deletes: true }, { deletes: true, deletesBefore: true }]);
      const deletionsMax = trouble === "few deletions" ? pick([0, 3, 9]) : undefined;
      const options: SyncOptions = { ...deletion, deletionsMax, verifies: pick([true, false]), checksum: pick([true, false]) };
      const context = `round ${round}, ${trouble}: ${from} ${to} ${JSON.stringify(options)}`;
      await using limits = new AsyncDisposableStack();
      const fits = trouble !== "quota" || (await limitInodes(limits, wanted, before));
      const error = trouble === "error" ? await injectError(pick([from, to]), options.verifies) : null;
      const outcome = await outcomeOf(sync(from, to, options)).finally(() => error?.[Symbol.dispose]());
      seen.add(outcome);

      const after = await described(to);
      expect(await described(from), context).toEqual(wanted);
      if (trouble === "none" && options.deletes) expect(outcome, context).toBe("ok");
      if (outcome === "ok") {
        expect(withLinkGroups(after, options.deletes ? after : wanted), context).toEqual(withLinkGroups(wanted));
        const deleted = Object.keys(before).filter((path) => !(path in after));
        expect(deleted.length, context).toBeLessThanOrEqual(options.deletes ? (deletionsMax ?? Number.POSITIVE_INFINITY) : 0);
        continue;
      }
      if (!options.deletesBefore) expectNothingDeleted(before, after, wanted, context);
      if (!fits) continue;
      let last: Outcome = outcome;
      if (last !== "full") {
        last = await outcomeOf(sync(from, to, { deletes: true }));
        if (last !== "ok") {
          // Only a run that has asked for --delete can have stopped short of the quota.
          expect([last, trouble, options.deletes], context).toEqual(["full", "quota", undefined]);
          expectNothingDeleted(after, await described(to), wanted, context);
        }
      }
      if (last === "full") expect(await outcomeOf(sync(from, to, { deletes: true, deletesBefore: true })), context).toBe("ok");
      expect(withLinkGroups(await described(to)), context).toEqual(withLinkGroups(wanted));
    }
    expect([...seen].sort()).toEqual(["failed", "full", "ok"]);
  },
  TIMEOUT_MS,
);

test("[SYNC-8] --delete-before succeeds if space became free just after the last refusal", async () => {
  const [from, to] = [local(), remote()];
  await Bun.write(join(from, "a"), "new");
  const refuse = () => Promise.reject(new FsError("EDQUOT"));
  // The second attempt creates the entries one by one.
  using _full = spyOn(VfsDirectory.prototype, "createFile").mockImplementationOnce(refuse).mockImplementationOnce(refuse);
  expect(await outcomeOf(sync(from, to, { deletes: true, deletesBefore: true }))).toBe("ok");
  expect(withLinkGroups(await described(to))).toEqual(withLinkGroups(await described(from)));
});

test("[SYNC-3] shards verify a renamed hard link, whose former name goes only afterwards", async () => {
  const [from, to] = [local(), remote()];
  await Bun.write(join(from, "kept"), "content");
  await Bun.write(join(from, "below/other"), "other");
  linkSync(join(from, "kept"), join(from, "below/0"));
  await sync(from, to, {});
  // The former name belongs to either shard in turn.
  for (let name = 1; name <= 6; name++) {
    renameSync(join(from, `below/${name - 1}`), join(from, `below/${name}`));
    for (const index of [1, 2])
      expect(await outcomeOf(sync(from, to, { deletes: true, verifies: true, shard: { index, count: 2 } }))).toBe("ok");
    expect(withLinkGroups(await described(to))).toEqual(withLinkGroups(await described(from)));
  }
});

test("[SYNC-3] an extended attribute that another shard removes after its listing counts as absent", async () => {
  using directory = await create(remote());
  await directory.setXattr("user.kept", Uint8Array.of(1));
  using _listed = spyOn(namespaces.opened.filesystem, "listxattr").mockResolvedValueOnce(["user.removed", "user.kept"]);
  expect([...(await directory.xattrs()).keys()]).toEqual(["user.kept"]);
});

test("[SYNC-8] at the quota, a file replaces a directory with entries only if that is deleted first", async () => {
  const [from, to] = [local(), remote()];
  await Bun.write(join(from, "a"), "new");
  using _old = await create(`${to}/a/inner`);
  const [wanted, before] = [await described(from), await described(to)];
  await using limits = new AsyncDisposableStack();
  await limitInodes(limits, wanted, before, 0);
  expect(await outcomeOf(sync(from, to, {}))).toBe("failed");
  expect(await outcomeOf(sync(from, to, { deletes: true }))).toBe("full");
  expectNothingDeleted(before, await described(to), wanted, "before the deletion");
  expect(await outcomeOf(sync(from, to, { deletes: true, deletesBefore: true }))).toBe("ok");
  expect(withLinkGroups(await described(to))).toEqual(withLinkGroups(wanted));
});

test.each([
  ["restore", "deleteAll"],
  ["sync", "deleteIfResultFits"],
] as const)(
  "[SYNC-8] a %s at the quota recreates a hard link, even if only its plan meets the remaining name first",
  async (kind, plan) => {
    const [original, live] = [local(), remote()];
    await Bun.write(join(original, "kept"), "content");
    linkSync(join(original, "kept"), join(original, "missing"));
    await sync(original, live, {});
    await tenant.snapshot("default", kind);
    using directory = await create(live);
    await directory.unlink("missing");
    const snapshot = live.replace("default", `default@${kind}`);
    const [wanted, before] = [await described(snapshot), await described(live)];
    await using limits = new AsyncDisposableStack();
    await limitInodes(limits, wanted, before, 0);

    let lateName = "kept";
    const { lookup } = VfsDirectory.prototype;
    using _lookups = spyOn(VfsDirectory.prototype, "lookup").mockImplementation(async function (this: VfsDirectory, name) {
      if (name === lateName) await Bun.sleep(LATE_LOOKUP_MS);
      return await lookup.call(this, name);
    });
    const planAndDelete = OldVersions.prototype[plan];
    using _plans = spyOn(OldVersions.prototype, plan).mockImplementation(async function (this: OldVersions) {
      lateName = "missing";
      const result = await planAndDelete.call(this);
      lateName = "kept";
      return result;
    });
    const run =
      kind === "restore"
        ? new Restore(namespaces, parseLocation(snapshot), true).run({})
        : sync(snapshot, live, { deletes: true, deletesBefore: true });
    expect(await outcomeOf(run)).toBe("ok");
    expect(withLinkGroups(await described(live))).toEqual(withLinkGroups(wanted));
  },
);

test(
  "[SYNC-7] a sync between any two paths of one tree leaves its source as it was",
  async () => {
    const seen = new Set<Outcome>();
    for (let round = 0; round < 2 * ROUNDS; round++) {
      const root = pick([local, remote])();
      const tree = await generated(root);
      const directories = Object.keys(tree).filter((path) => tree[path].isDirectory);
      const [from, to] = [pick(Object.keys(tree).filter((path) => !tree[path].isLink)), pick(directories)];
      using aliases = await create(`${root}-aliases`);
      await aliases.symlink("to", `../${root.split("/").at(-1)}${to}`);
      const destination = pick([root + to, `${root}-aliases/to`]) + pick(["", "", "/new"]);
      const outcome = await outcomeOf(sync(root + from, destination, { deletes: true, deletesBefore: pick([true, false]) }));
      seen.add(outcome);
      const sourceIn = (whole: Description) => Object.entries(whole).filter(([path]) => `${path}/`.startsWith(`${from}/`));
      expect(sourceIn(await described(root)), `round ${round}: ${root}${from} ${destination} (${to})`).toEqual(sourceIn(tree));
    }
    expect([...seen]).toEqual(expect.arrayContaining(["ok", "refused"]));
  },
  TIMEOUT_MS,
);

test(
  "[SNAP-10, SYNC-8] a restore succeeds if its result fits, and otherwise deletes nothing",
  async () => {
    for (let round = 0; round < ROUNDS; round++) {
      const [live, later] = [remote(), local()];
      const snapshot = live.replace("default", `default@v${round}`);
      const wanted = await generated(live);
      await tenant.snapshot("default", `v${round}`);
      await generated(later);
      await sync(later, live, { deletes: pick([true, false]) });
      const [before, stored] = [await described(live), await described(snapshot)];
      const trouble = pick(["none", "error", "quota", "quota"]);
      const context = `round ${round}, ${trouble}`;
      await using limits = new AsyncDisposableStack();
      const fits = trouble !== "quota" || (await limitInodes(limits, wanted, before));
      const error = trouble === "error" ? await injectError(live, false) : null;
      const outcome = await outcomeOf(new Restore(namespaces, parseLocation(snapshot), true).run({})).finally(() =>
        error?.[Symbol.dispose](),
      );

      const after = await described(live);
      expect(await described(snapshot), context).toEqual(stored);
      if (fits && error === null) expect(outcome, context).toBe("ok");
      if (outcome === "ok") expect(withLinkGroups(after), context).toEqual(withLinkGroups(wanted));
      else expectNothingDeleted(before, after, wanted, context);
    }
  },
  TIMEOUT_MS,
);
