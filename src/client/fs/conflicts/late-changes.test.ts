/** Mount A's changes reach the node late, and meet a full quota, a forgotten session or collected chunks. B is another mount. */
import { afterAll, afterEach, beforeAll, beforeEach, expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_MAX_BYTES, MIB } from "#common/protocol/limits.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { changeLimits } from "#node/space/limits.ts";
import { Tenant } from "#node/tenant/tenant.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { LocalMount, type OpenFile, outcomeOf } from "#test/support/mount/local-mount.ts";

const TIMEOUT_MS = 30_000;

let node: TestNode;
let tenant: string;
let a: LocalMount;
let b: LocalMount;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(() => node.stop());

beforeEach(async () => {
  tenant = `t-${randomBytes(4).toHex()}`;
  const settings = { node, tenant, kek: randomBytes(32), cacheDir: join(node.dataDir, "cache") };
  [a, b] = [await LocalMount.start(settings), await LocalMount.start(settings)];
}, TIMEOUT_MS);

afterEach(async () => {
  for (const mount of [a, b]) await mount.opened.close();
}, TIMEOUT_MS);

async function limitInodes(inodes: number): Promise<void> {
  const unchanged = { inodes: undefined, bytes: undefined, namespaces: undefined };
  await changeLimits(join(node.dataDir, "limits.json"), tenant, { ...unchanged, inodes });
  const { client } = b.opened;
  await until(async () => (await client.node.call("tenantLimit", unchanged)).response.limits.inodes === inodes, "the quota to apply");
}

test(
  "[BUFFER-8] a mount whose batch is over quota deletes other files, and the batch is then stored",
  async () => {
    for (const name of ["x", "y", "z"]) await a.put(name, name);
    await a.fs.syncAll();
    a.cutOff();
    await a.put("new", "N");
    await limitInodes(2);
    await until(async () => (await outcomeOf(b.mkdir("refused"))) === "EDQUOT", "the quota to refuse inodes");
    expect(await outcomeOf(a.reconnect())).toBe("EDQUOT");
    for (const name of ["x", "y", "z"]) await a.unlink(name);
    await until(async () => (await a.fsync("")) === "ok", "the batch to be stored");
    for (const mount of [a, b]) expect(await mount.tree("")).toEqual({ new: "N" });
    expect((await a.stat("")).size).toBe((await b.stat("")).size);
  },
  TIMEOUT_MS,
);

/** The node applies A's next commit, but the response is lost. The node forgets A's session, `meanwhile` runs, and A resends. */
function loseResponseAndSession(meanwhile: () => Promise<unknown>): void {
  const { node: client, sessionId } = a.opened.client;
  const call = client.call.bind(client);
  client.call = async (op, ...rest) => {
    if (op !== "commit") return await call(op, ...rest);
    client.call = call;
    await call(op, ...rest);
    const { sessions } = node.node.tenants;
    const session = sessions.all.find(({ id }) => id.toHex() === sessionId.toHex()) as Session;
    const { meta } = session;
    await sessions.end(session, true);
    meta?.close("forgotten");
    await until(() => client.lostSessions > 0, "a new session");
    await meanwhile();
    return await call(op, ...rest);
  };
}

async function recoveredFiles(): Promise<Record<string, string>> {
  const [event] = await b.list(".kiseki/recovered/0");
  return await b.tree(`.kiseki/recovered/0/${event}`);
}

test.each(["batched", "sent alone"])(
  "[ATOMIC-8] an append that was %s, and whose outcome the node has forgotten, is recovered and not repeated",
  async (how) => {
    await (how === "batched" ? a : b).put("log", "start ");
    for (const mount of [a, b]) await mount.fs.syncAll();
    const file = await a.open("log");
    await a.write(file, "A ", "end");
    loseResponseAndSession(async () => {
      await b.put("log", "B ", "end");
      await b.fs.syncAll();
    });
    expect(await outcomeOf(a.close(file))).toBe(how === "batched" ? "ok" : "EIO");
    expect(await a.fsync("")).toBe("EIO");
    for (const mount of [a, b]) expect(await mount.read("log")).toBe("start A B ");
    expect(await recoveredFiles()).toEqual({ log: "start A " });
  },
  TIMEOUT_MS,
);

/** A run that ends at a chunk boundary is uploaded before its commit. */
const RUN = randomBytes(MIB).toString("latin1");
const RUN_OFFSET = CHUNK_MAX_BYTES - MIB;

/** Opens B's file on A, and writes RUN and "tail". The node then collects RUN's chunk. */
async function writeCollectedChunk(offset = RUN_OFFSET): Promise<OpenFile> {
  await b.put("f", "");
  await b.fs.syncAll();
  const file = await a.open("f");
  using puts = spyOn(Tenant.prototype, "putChunk");
  await a.write(file, `${RUN}tail`, offset);
  await until(() => a.opened.writer.buffer.uploads.count === 0, "the upload");
  const [{ chunks }] = puts.mock.contexts as [Tenant];
  for (const [, id] of puts.mock.calls) expect(await chunks.delete(id, () => false)).toBe(true);
  return file;
}

test(
  "[BUFFER-7] an open file's chunk that the node has collected is uploaded again from the cache",
  async () => {
    const file = await writeCollectedChunk();
    await a.fs.fsync(a.caller, file.ino, file.handle);
    await a.write(file, " more", "end");
    await a.close(file);
    expect((await b.read("f")).slice(RUN_OFFSET) === `${RUN}tail more`).toBe(true);
    expect(await a.fsync("")).toBe("ok");
  },
  TIMEOUT_MS,
);

test(
  "[BUFFER-7] a stream's chunk stays in the cache until the node has its record, and leaves no plaintext then",
  async () => {
    const offset = RUN_OFFSET + 32 * MIB;
    const file = await writeCollectedChunk(offset);
    const { arena } = a.opened.client;
    await a.close(file);
    expect(await a.fsync("")).toBe("ok");
    expect((await b.read("f")).slice(offset) === `${RUN}tail`).toBe(true);
    expect(arena.cachedCount).toBe(0);
    await until(() => !Buffer.from(arena.memory).includes(RUN.slice(0, 64), 0, "latin1"), "the zeroing of its cells");
  },
  TIMEOUT_MS,
);

test(
  "[BUFFER-7] without the cache, that file is saved as partial, and does not block the mount",
  async () => {
    const file = await writeCollectedChunk();
    a.opened.client.store.wipe();
    expect(await outcomeOf(a.close(file))).toBe("EIO");
    expect([await a.fsync(""), await a.fsync("")]).toEqual(["EIO", "ok"]);
    expect((await recoveredFiles())["f.partial"]?.slice(CHUNK_MAX_BYTES - 1)).toBe("\0tail");
  },
  TIMEOUT_MS,
);

const PICTURE = RUN.slice(0, 110_000);

test(
  "[BUFFER-7] the collected chunk of a batch that has waited is uploaded again, without the cache",
  async () => {
    await a.put("first", "");
    await a.fs.syncAll();
    a.cutOff();
    using puts = spyOn(Tenant.prototype, "putChunk");
    await a.put("f", PICTURE);
    await until(() => a.opened.writer.buffer.uploads.count === 0, "the upload");
    const [{ chunks }] = puts.mock.contexts as [Tenant];
    expect(await chunks.delete(puts.mock.calls[0][1], () => false)).toBe(true);
    a.opened.client.store.wipe();
    await a.reconnect();
    expect([await a.fsync(""), (await b.read("f")) === PICTURE, a.opened.writer.buffer.dirtyCells]).toEqual(["ok", true, 0]);
  },
  TIMEOUT_MS,
);

test(
  "[BUFFER-8] if there is no space for that upload, fsync fails, and the file is stored once there is",
  async () => {
    const file = await writeCollectedChunk();
    const puts = spyOn(Tenant.prototype, "putChunk").mockImplementation(() => Promise.reject(new NodeError("no_space")));
    const outcome = await outcomeOf(a.fs.fsync(a.caller, file.ino, file.handle)).finally(() => puts.mockRestore());
    expect(outcome).toBe("ENOSPC");
    await a.write(file, " more", "end");
    await a.close(file);
    expect((await b.read("f")).slice(RUN_OFFSET) === `${RUN}tail more`).toBe(true);
  },
  TIMEOUT_MS,
);
