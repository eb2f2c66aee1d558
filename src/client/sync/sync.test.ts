// @needs find
/** The engine in this process, where a test can act at an exact moment of a run. test/datasets/sync*.test.ts run the command. */

import { afterAll, beforeAll, describe, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { FileType } from "#client/fs/records/inode-record.ts";
import { MIB } from "#common/protocol/limits.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { longTest } from "#test/support/long.ts";
import { isSameTime } from "./attributes.ts";
import { openDestination, openSource, parseEndpoint } from "./endpoints.ts";
import { Filter } from "./filter.ts";
import { openLocalDirectory } from "./local-tree.ts";
import { parseLocation } from "./location.ts";
import type { OpenNamespaces } from "./open-locations.ts";
import { resumableName, uniqueName } from "./partial-names.ts";
import { Restore } from "./restore.ts";
import type { SyncOptions } from "./run.ts";
import { keyOf } from "./scope.ts";
import { syncTrees } from "./sync.ts";
import { TestTenant } from "./testing/tenant.ts";
import type { Directory, File } from "./tree.ts";

/** Runs take turns with these clients, so a run gets the results of the preceding ones from the node, and not from its own memory. */
const CLIENTS = 4;

const top = fs.mkdtempSync(join(tmpdir(), "sync-"));
let node: TestNode;
let tenant: TestTenant;
const idleClients: OpenNamespaces[] = [];
let count = 0;
beforeAll(async () => {
  node = await TestNode.start();
  tenant = await TestTenant.create(node);
  for (let i = 0; i < CLIENTS; i++) idleClients.push(await tenant.open("kiseki://default"));
});
afterAll(async () => {
  for (const client of idleClients) await client[Symbol.asyncDispose]();
  await node.stop();
  // rmSync fails beyond PATH_MAX.
  Bun.spawnSync(["rm", "-rf", top]);
});

/** A new local directory with these files. */
function local(files: Record<string, string | Buffer> = {}): string {
  const root = join(top, String(count++));
  fs.mkdirSync(root);
  for (const [path, content] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(root, path)), { recursive: true });
    fs.writeFileSync(join(root, path), content);
  }
  return root;
}

const remote = (): string => `kiseki://default/${count++}`;
const namesIn = (path: string): string[] => (fs.readdirSync(path, { recursive: true }) as string[]).sort();

/** Flushes, as the end of a command does. */
async function returnClient(client: OpenNamespaces): Promise<void> {
  await client.opened.filesystem.syncAll();
  idleClients.push(client);
}

/** `prepare` may wrap the calls of the two roots. */
async function sync(from: string, to: string, options: SyncOptions = {}, prepare?: (source: Directory, destination: Directory) => unknown) {
  await using stack = new AsyncDisposableStack();
  const namespaces = [from, to].some((text) => text.startsWith("kiseki:")) ? stack.adopt(idleClients.shift(), returnClient) : null;
  const { directory, only } = await openSource(parseEndpoint(from), namespaces);
  using source = directory;
  using destination = await openDestination(parseEndpoint(to), namespaces, { isDryRun: options.dryRun === true, isPrivate: true });
  await prepare?.(source, destination);
  const changes: string[] = [];
  const failed: string[] = [];
  const result = await syncTrees(source, destination, {
    only,
    onChange: ({ action, path, type }) => void (type === FileType.DIRECTORY && action !== "delete" ? 0 : changes.push(`${action} ${path}`)),
    onFailure: ({ path, side, message }) => failed.push(`${side} ${path}: ${message}`),
    ...options,
  });
  return { ...result, changes: changes.sort(), failed };
}

/** A local directory with the content of any endpoint. */
async function shown(endpoint: string): Promise<string> {
  if (!endpoint.startsWith("kiseki:")) return endpoint;
  const copy = local();
  await sync(endpoint, copy);
  return copy;
}

/** The names in its root, partial ones too. */
async function listed(endpoint: string): Promise<string[]> {
  const names: string[] = [];
  await sync(endpoint, local(), { dryRun: true }, async (source) => {
    for await (const page of source.list()) names.push(...page.map(({ name }) => name));
  });
  return names.sort();
}

/** Calls `listener` before each read of a file in the directory. */
function onRead(directory: Directory, listener: (name: string, offset: number) => unknown): void {
  const openFile = directory.openFile.bind(directory);
  directory.openFile = async (name, isWritable) => {
    const file: File = await openFile(name, isWritable);
    const read = file.read.bind(file);
    file.read = async (offset, into) => {
      await listener(name, offset);
      return await read(offset, into);
    };
    return file;
  };
}

async function interruptAt(offset: number, from: string, to: string): Promise<void> {
  const stop = new AbortController();
  const run = sync(from, to, { stop: stop.signal }, (source) =>
    onRead(source, (_, at) => at >= offset && stop.abort(new Error("stopped"))),
  );
  await expect(run).rejects.toThrow("stopped");
}

/** A run infers a local filesystem's time resolution from the ctimes that it sees, and these few could all end with a zero by chance. */
function revealNanoseconds(path: string): Promise<void> {
  return until(() => {
    fs.chmodSync(path, fs.statSync(path).mode);
    return fs.statSync(path, { bigint: true }).ctimeNs % 10n !== 0n;
  });
}

describe.each([
  ["a local directory", local],
  ["a namespace", remote],
])("into %s", (_, place) => {
  const large = randomBytes(40 * MIB + 7);

  test("[SYNC-2] an interrupted file has only a partial name, and its copy continues", async () => {
    const [from, to] = [local({ large }), place()];
    await interruptAt(12 * MIB, from, to);
    expect(await listed(to)).toEqual([expect.stringMatching(/^\.kiseki-sync\./)]);
    expect((await sync(from, to)).copiedBytes).toBeLessThanOrEqual(large.length - 16 * MIB);
    expect(await listed(to)).toEqual(["large"]);
    expect(fs.readFileSync(join(await shown(to), "large")).equals(large)).toBe(true);
  });

  test("[SYNC-2] a source that changes after an interruption is copied from its start, even with its old size and mtime", async () => {
    const [from, to] = [local({ large }), place()];
    fs.utimesSync(join(from, "large"), 1, 1);
    await interruptAt(12 * MIB, from, to);
    fs.writeFileSync(join(from, "large"), "changed", { flag: "r+" });
    fs.utimesSync(join(from, "large"), 1, 1);
    expect((await sync(from, to)).copiedBytes).toBe(large.length);
    expect(await listed(to)).toEqual(["large"]);
    expect(fs.readFileSync(join(await shown(to), "large")).equals(fs.readFileSync(join(from, "large")))).toBe(true);
  });

  test("[SYNC-4] a file that changes while it is read is named, keeps its old copy, and prevents deletion", async () => {
    const [from, to] = [local({ busy: "old", gone: "x" }), place()];
    await sync(from, to);
    fs.rmSync(join(from, "gone"));
    fs.writeFileSync(join(from, "busy"), "newer");
    fs.writeFileSync(join(from, "quiet"), "fine");
    const append = (name: string) => name === "busy" && fs.appendFileSync(join(from, "busy"), "!");
    const result = await sync(from, to, { deletes: true }, (source) => onRead(source, append));
    expect(result).toMatchObject({
      failed: [expect.stringContaining("source busy: it changed")],
      changes: ["copy quiet"],
      skippedDeletion: true,
    });
    expect(await listed(to)).toEqual(["busy", "gone", "quiet"]);
    expect(fs.readFileSync(join(await shown(to), "busy"), "utf8")).toBe("old");
  });

  test("[SYNC-1] a change of one nanosecond is copied; with the old size and time, only a checksum or a verification finds it", async () => {
    const [from, to] = [local({ file: "one" }), place()];
    const rewrite = (content: string, time: string) => {
      fs.writeFileSync(join(from, "file"), content);
      Bun.spawnSync(["touch", "-d", time, join(from, "file")]);
    };
    rewrite("one", "@-100");
    await sync(from, to);
    if (place === local) await revealNanoseconds(join(to, "file"));
    rewrite("two", "@-99.999999999");
    expect((await sync(from, to)).changes).toEqual(["copy file"]);
    rewrite("six", "@-99.999999999");
    expect(await sync(from, to, { verifies: true })).toMatchObject({
      changes: [],
      failed: [expect.stringContaining("file: verification failed")],
    });
    expect(await sync(from, to, { checksum: true, verifies: true })).toMatchObject({ changes: ["copy file"], failed: [] });
    expect((await sync(from, to, { checksum: true })).changes).toEqual([]);
  });

  test("[SYNC-4] a dry run lists the changes of the real one, and excluded entries are not deleted", async () => {
    const to = place();
    await sync(local({ "old/a": "", "kept/b.log": "", "kept/c": "", "swap/d": "", flip: "" }), to);
    const from = local({ swap: "file", "flip/e": "" });
    const options = { deletes: true, filter: new Filter([{ includes: false, pattern: "*.log" }]) };
    const changes = ["copy flip/e", "copy swap", ...["flip", "kept/c", "old", "old/a", "swap", "swap/d"].map((path) => `delete ${path}`)];
    expect(await sync(from, to, { ...options, dryRun: true })).toMatchObject({ changes, failed: [] });
    expect((await sync(from, to, { dryRun: true })).failed).toEqual([expect.stringContaining("swap: a directory that is not empty")]);
    expect(await sync(from, to, options)).toMatchObject({ changes, failed: [] });
    expect(namesIn(await shown(to))).toEqual(["flip", "flip/e", "kept", "kept/b.log", "swap"]);
  });

  test("[SYNC-3] shards copy each file once, keep hard links, and delete only their own leftovers", async () => {
    const from = local(Object.fromEntries(Array.from({ length: 40 }, (_, i) => [`d${i % 4}/f${i}`, "12345"])));
    for (let i = 0; i < 8; i++) fs.linkSync(join(from, "d0/f0"), join(from, `d${i % 4}/link${i}`));
    const to = place();
    const leftover = uniqueName("vanished");
    await sync(local(), to);
    await sync(local(), to, { dryRun: true }, async (_, destination) => (await destination.createFile(leftover))[Symbol.dispose]());
    const owner = (keyOf("vanished") % 3) + 1;
    const results = [];
    for (const index of [...[1, 2, 3].filter((other) => other !== owner), owner]) {
      expect(await listed(to)).toContain(leftover);
      results.push(await sync(from, to, { shard: { index, count: 3 }, deletes: true }));
    }
    expect(results.every(({ copied }) => copied > 0)).toBe(true);
    expect(results.reduce((sum, { copiedBytes }) => sum + copiedBytes, 0)).toBe(40 * 5);
    expect(await listed(to)).toEqual(["d0", "d1", "d2", "d3"]);
    expect(await sync(from, to, { verifies: true })).toMatchObject({ files: 48, changes: [], updated: 0, failed: [] });
  });

  test("[SYNC-3] shards separate two names that the source no longer links, though nothing else differs", async () => {
    const other = ["b", "c", "d"].find((name) => keyOf(name) % 2 !== keyOf("a") % 2);
    const [from, to] = [local({ a: "same" }), place()];
    fs.linkSync(join(from, "a"), join(from, other));
    await sync(from, to);
    expect(Bun.spawnSync(["sh", "-c", `cp -p a new && mv new ${other}`], { cwd: from }).success).toBe(true);
    for (const index of [1, 2]) await sync(from, to, { shard: { index, count: 2 } });
    expect(fs.statSync(join(await shown(to), "a")).nlink).toBe(1);
  });

  test("a hard link can replace a directory", async () => {
    const [from, to] = [local({ a: "x" }), place()];
    fs.linkSync(join(from, "a"), join(from, "b"));
    await sync(local({ "b/file": "" }), to);
    expect(await sync(from, to, { deletes: true, verifies: true })).toMatchObject({ copiedBytes: 1, failed: [] });
  });

  test("[SYNC-2] a partial name of a hard link is discarded, although the run changes its inode through another name", async () => {
    const [from, to] = [local({ a: "1" }), place()];
    fs.linkSync(join(from, "a"), join(from, "b"));
    await sync(from, to, { filter: new Filter([{ includes: false, pattern: "b" }]) });
    await sync(from, to, { deletes: true }, async (_, root) => {
      await root.link(uniqueName("b"), root, "a");
      // Within one tick of the kernel's clock, a further link would leave the ctime as it is.
      await Bun.sleep(20);
    });
    expect(await listed(to)).toEqual(["a", "b"]);
  });

  test("two runs at once both succeed", async () => {
    const files = Object.fromEntries(Array.from({ length: 100 }, (_, i) => [`d${i % 3}/f${i}`, randomBytes(i * 500)]));
    const [from, to] = [local({ ...files, large }), place()];
    const results = await Promise.all([sync(from, to), sync(from, to)]);
    expect(results.flatMap(({ failed }) => failed)).toEqual([]);
    expect(await sync(from, to, { checksum: true, deletes: true })).toMatchObject({ changes: [], updated: 0 });
    expect(await listed(to)).toEqual(["d0", "d1", "d2", "large"]);
  });

  test("[SYNC-1] a run joins the hard links that a concurrent run has split", async () => {
    const [from, to] = [local({ a: "x" }), place()];
    for (const name of ["b", "c"]) fs.linkSync(join(from, "a"), join(from, name));
    let replacements = 0;
    const onChange = async ({ action, path }) =>
      void (action === "link" && replacements++ === 0 && (await sync(local({ [path]: "x" }), to)));
    expect((await sync(from, to, { onChange })).failed).toEqual([]);
    expect(fs.statSync(join(await shown(to), "a")).nlink).toBe(3);
  });

  test("[SYNC-4] a source that is emptied during the run does not take its copies with it", async () => {
    const [from, to] = [local({ a: "x" }), place()];
    await sync(local({ old: "" }), to);
    await sync(from, to, { deletes: true, onChange: ({ path }) => void (path === "a" && fs.rmSync(join(from, "a"))) });
    expect(await listed(to)).toEqual(["a"]);
  });

  test("[SYNC-2] a directory that replaces a file is resumed, without the entries that the source has lost since", async () => {
    const [from, to] = [local({ "d/a": "1", "d/b": "2" }), place()];
    await sync(local({ d: "file" }), to);
    const stop = new AbortController();
    let left = 2;
    const onChange = ({ type }) => void (type === FileType.REGULAR && --left === 0 && stop.abort(new Error("stopped")));
    await expect(sync(from, to, { stop: stop.signal, onChange })).rejects.toThrow("stopped");
    expect(fs.readFileSync(join(await shown(to), "d"), "utf8")).toBe("file");
    fs.rmSync(join(from, "d/b"));
    expect(await sync(from, to)).toMatchObject({ copied: 0, failed: [] });
    expect(namesIn(await shown(to))).toEqual(["d", "d/a"]);
  });

  test("a file as the source goes into the destination, and nothing else there changes", async () => {
    const to = place();
    await sync(local({ other: "" }), to);
    expect((await sync(join(local({ file: "x", sibling: "" }), "file"), to, { deletes: true })).changes).toEqual(["copy file"]);
    expect(await listed(to)).toEqual(["file", "other"]);
  });
});

test("[SYNC-2] the end of a partial file is not trusted, as a power failure may have lost it", async () => {
  const large = randomBytes(24 * MIB);
  const [from, to] = [local({ large }), local()];
  await interruptAt(12 * MIB, from, to);
  const fd = fs.openSync(join(to, namesIn(to)[0]), "r+");
  fs.writeSync(fd, Buffer.alloc(4_096), 0, 4_096, 9 * MIB);
  fs.closeSync(fd);
  expect((await sync(from, to)).copiedBytes).toBe(16 * MIB);
  expect(fs.readFileSync(join(to, "large")).equals(large)).toBe(true);
});

test("[SYNC-5] links in the destination lead no change outside it", async () => {
  const outside = local({ victim: "safe", "directory/kept": "safe", same: "same" });
  const from = local({ file: "new", "directory/file": "new", same: "same", large: randomBytes(5 * MIB), larger: randomBytes(6 * MIB) });
  const to = local();
  for (const root of [outside, from]) fs.utimesSync(join(root, "same"), 1, 1);
  fs.chmodSync(join(from, "same"), 0o777);
  fs.symlinkSync(join(outside, "victim"), join(to, "file"));
  for (const name of ["directory", "extra"]) fs.symlinkSync(join(outside, "directory"), join(to, name));
  fs.linkSync(join(outside, "same"), join(to, "same"));
  const describeOutside = () => Bun.spawnSync(["find", outside, "-printf", "%P %m %s %T@\n"]).stdout.toString();
  const before = describeOutside();
  const { failed } = await sync(from, to, { deletes: true, verifies: true }, async (source) => {
    fs.symlinkSync(join(outside, "victim"), join(to, resumableName("large", await source.lookup("large"))));
    fs.linkSync(join(outside, "victim"), join(to, resumableName("larger", await source.lookup("larger"))));
  });
  expect(failed).toEqual([]);
  expect(describeOutside()).toBe(before);
});

test("[SYNC-5] a directory that becomes a link during the run does not redirect it", async () => {
  const [outside, from, to] = [local(), local({ "directory/file": "new" }), local()];
  await sync(from, to, {}, (_, destination) => {
    const openDirectory = destination.openDirectory.bind(destination);
    destination.openDirectory = async (name) => {
      const opened = await openDirectory(name);
      fs.renameSync(join(to, name), join(to, "moved"));
      fs.symlinkSync(outside, join(to, name));
      return opened;
    };
  });
  expect([namesIn(outside), namesIn(join(to, "moved"))]).toEqual([[], ["file"]]);
});

test("[SYNC-5] a stored name with a slash is refused", async () => {
  const [from, parent] = [remote(), local({ "to/inner/file": "" })];
  await sync(local(), from, {}, async (_, destination) => {
    for (const name of ["../escaped", "inner/../../escaped"]) await destination.symlink(name, "x");
  });
  const { failed } = await sync(from, join(parent, "to"));
  expect(failed).toEqual(Array(2).fill(expect.stringContaining("not a valid name")));
  expect(fs.readdirSync(parent)).toEqual(["to"]);
});

test("a path may be longer than PATH_MAX", async () => {
  const [from, middle, to] = [local(), remote(), local()];
  const descend = 'for i in $(seq 40); do mkdir -p "$1"; cd "$1"; done';
  const bash = (cwd: string, script: string) => Bun.spawnSync(["bash", "-ec", `${descend}; ${script}`, "-", "n".repeat(255)], { cwd });
  bash(from, "echo deep > a; ln a b");
  await sync(from, middle);
  await sync(middle, to);
  expect(bash(to, "cat b; stat -c %h a").stdout.toString()).toBe("deep\n2\n");
  expect((await sync(local(), to, { deletes: true })).deleted).toBe(42);
});

test("[SYNC-6] within a namespace no content moves, and a checksum compares the chunks", async () => {
  const from = local({ small: "inline", medium: randomBytes(110_000), large: randomBytes(9 * MIB) });
  fs.truncateSync(join(from, "large"), 2 ** 40);
  const [first, second] = [remote(), remote()];
  await sync(from, first);
  await tenant.snapshot("default", "v1");
  const snapshot = first.replace("default", "default@v1");
  const refuseReads = (source: Directory) => onRead(source, () => Promise.reject(new Error("content was read")));
  expect(await sync(snapshot, second, {}, refuseReads)).toMatchObject({ copied: 3, copiedBytes: 0, sharedBytes: 9 * MIB + 110_006 });
  expect((await sync(snapshot, second, { checksum: true }, refuseReads)).changes).toEqual([]);
  expect(await sync(from, second, { verifies: true })).toMatchObject({ changes: [], failed: [] });
});

test("no file's extents stay cached after it was written, compared or read", async () => {
  const [from, middle] = [local({ small: "inline", medium: randomBytes(110_000) }), remote()];
  for (const pair of [
    [from, middle],
    [from, middle],
    [middle, local()],
  ]) {
    await using namespaces = await tenant.open(middle);
    using source = (await openSource(parseEndpoint(pair[0]), namespaces)).directory;
    using destination = await openDestination(parseEndpoint(pair[1]), namespaces, { isDryRun: false, isPrivate: true });
    await syncTrees(source, destination, { checksum: true });
    const files = [...namespaces.opened.volumes.get("default").namespace.inodes].filter(({ isRegular }) => isRegular);
    expect(files.map(({ content }) => content.isRegionKnown(0))).toEqual([false, false]);
  }
});

test("a directory with many pages of entries is pruned too", async () => {
  const [from, to] = [local({ "1": "" }), local()];
  Bun.spawnSync(["bash", "-c", "seq 9000 | xargs touch"], { cwd: to });
  expect((await sync(from, to, { deletes: true })).deleted).toBe(8_999);
  expect(namesIn(to)).toEqual(["1"]);
});

longTest("a restore without changes asks for no single inode, also in a directory that exceeds a snapshot's cache", async () => {
  const [from, to] = [local(), remote()];
  Bun.spawnSync(["bash", "-c", "seq 19000 | xargs touch"], { cwd: from });
  await sync(from, to);
  await tenant.snapshot("default", "large");
  await using namespaces = await tenant.open(to);
  const call = spyOn(namespaces.opened.client.node, "call");
  const restore = new Restore(namespaces, { ...parseLocation(to), snapshot: "large" }, true);
  expect(await restore.run({})).toMatchObject({ files: 19_000, copied: 0, deleted: 0, failures: 0 });
  expect(call.mock.calls.length).toBeWithin(38, 100);
});

test("the division into shards never changes, because the tasks of one array may run different releases", () => {
  expect(["", "a", "train/\xff.jpg"].map(keyOf)).toMatchInlineSnapshot(`
    [
      2872998923,
      444641715,
      2389723796,
    ]
  `);
});

test("[SYNC-3] a shard's verification reports a hard link that the copy has gained", async () => {
  const [from, to] = [local({ a: "content" }), local()];
  fs.linkSync(join(from, "a"), join(from, "b"));
  const addLink = (_: Directory, { tree }: Directory) =>
    spyOn(tree, "dropCaches").mockImplementation(async () => {
      if (fs.existsSync(join(to, "a"))) fs.linkSync(join(to, "a"), join(local(), "extra"));
    });
  let failures = 0;
  for (const index of [1, 2]) failures += (await sync(from, to, { shard: { index, count: 2 }, verifies: true }, addLink)).failures;
  expect(failures).toBe(2);
});

test("a ctime that happens to be round does not hide a change of 1 ns", async () => {
  using directory = await openLocalDirectory(Buffer.from("/dev/shm"), false);
  const { tree } = directory;
  const at = (nsec: number) => ({ sec: 1, nsec });
  tree.timeStepNs = 1e9;
  expect([isSameTime(at(1), at(0), tree), isSameTime(at(6), at(5), tree)]).toEqual([true, false]);
  tree.statOf({ ctime: at(123_000) });
  expect(isSameTime(at(1), at(0), tree)).toBeFalse();
});
