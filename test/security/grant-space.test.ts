/** A modified client tries to store or hold more than its grant's quota allows, and an unmodified one keeps working at that quota. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { describeCertificate, issueGrant } from "#common/pki/certificates.ts";
import { issueForTenant, readCluster } from "#common/pki/cluster.ts";
import { KIB, MIB } from "#common/protocol/limits.ts";
import type { Delta, Put } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix, orphanKey, regionKey, xattrKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient, NodeClientOptions } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { until } from "../support/deadline.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { connect, newSessionId, outcomeOf } from "../support/node/modified-client.ts";

afterAll(cleanUp);
beforeEach(() => allowWarnings("EDQUOT"));

const HOUR_MS = 3_600_000;
/** Half of the overdraft, which is what a delta gets that frees nothing. */
const overdraftOf = (limit: number): number => 8 * MIB + limit / 64;

let node: TestNode;
let pki: string;
let operator: NodeClient;
let count = 0;

beforeAll(async () => {
  node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  pki = join(node.dataDir, "pki");
  await node.credentials("t");
  operator = await connect(node.addr, await issueForTenant(pki, "t"));
});

const put = (key: Uint8Array, bytes: number, chunks: Uint8Array[] = []): Put => ({ key, link: 0, chunks, value: new Uint8Array(bytes) });
const bump = (ino: number) => ({ ino, links: 0, entries: 1, mtimeSec: 0, mtimeNsec: 0 });
const range = (length: number): number[] => Array.from({ length }, (_, i) => i);
const upload = (client: NodeClient, id: Uint8Array, bytes: number) =>
  outcomeOf(client.call("chunkPut", { id }, { body: [new Uint8Array(bytes)] }));

/** A new namespace with these limits, and a client with a grant for it. */
async function project(bytes: number | null, inodes: number | null = null, lifetimeMs = HOUR_MS) {
  const ns = `project${++count}`;
  await operator.call("namespaceCreate", { name: ns });
  const limit = async (change = {}) =>
    (await operator.call("namespaceLimit", { ns, bytes: undefined, inodes: undefined, ...change })).response;
  await limit({ bytes, inodes });
  const { id } = (await operator.call("namespaceState", { ns })).response.state;
  const { cluster, ca } = readCluster(pki);
  const namespaces = [{ ns, id: id.toHex(), isWritable: true, snapshot: null }];
  const tls = { ca: ca.cert, ...(await issueGrant(ca, { cluster, tenant: "t", label: "", namespaces }, lifetimeMs)) };
  const another = (options: Partial<NodeClientOptions> = {}) => connect(node.addr, tls, options);
  const client = await another();
  const commit = (parts: Partial<Delta>, by = client) => outcomeOf(by.call("commit", { ns, delta: makeDelta(++count, parts) }));
  return {
    ns,
    client,
    another,
    commit,
    limit,
    serial: describeCertificate(tls.cert).serial,
    used: async () => (await limit()).used.bytes as number,
    snapshot: () => operator.call("snapshotCreate", { ns, name: `s${++count}`, token: count }),
    /** Commits until the node refuses, and returns the number of accepted deltas. */
    async fill(next: (i: number) => Partial<Delta>): Promise<number> {
      for (let i = 0; i < 200; i++) {
        const outcome = await commit(next(i));
        if (outcome === "ok") continue;
        expect(outcome).toBe("over_quota");
        return i;
      }
      return Number.POSITIVE_INFINITY;
    },
  };
}

test.each<[string, (i: number) => Partial<Delta>]>([
  ["attributes", (i) => ({ puts: [put(inodeKey(10 + i), 100 * KIB)] })],
  ["names", (i) => ({ puts: [put(dentryKey(10 + i, randomBytes(16)), 100 * KIB)] })],
  ["orphans", (i) => ({ puts: [put(orphanKey(newSessionId(), 10 + i), 100 * KIB)] })],
  ["an overwrite that grows", (i) => ({ puts: [put(inodeKey(10), (i + 1) * 100 * KIB)] })],
  ["a delete of nothing", (i) => ({ puts: [put(xattrKey(10 + i, randomBytes(16)), 100 * KIB)], deletes: [inodeKey(5)] })],
  ["a delete of the same key", (i) => ({ puts: [put(inodeKey(10 + i), 100 * KIB)], deletePrefixes: [inodePrefix(10 + i)] })],
  ["a batch", (i) => ({ puts: [put(inodeKey(10 + i), 100 * KIB)], isBuffered: true })],
])("[GRANT-7] records count without being declared new: %s", async (_, next) => {
  const { fill, used } = await project(MIB);
  expect([await fill(next), await used()]).toEqual([10, 1_000 * KIB]);
});

test("[GRANT-7] inodes count without being declared new, less those that a delta really deletes", async () => {
  const { fill, commit, limit } = await project(null, 3);
  expect(await fill((i) => ({ puts: [put(inodeKey(10 + i), 50)] }))).toBe(3);
  const swap = (ino: number) => commit({ puts: [put(inodeKey(20 + ino), 50)], deletePrefixes: [inodePrefix(ino)] });
  expect([await swap(9), await swap(10)]).toEqual(["over_quota", "ok"]);
  expect((await limit()).used.inodes).toBe(3);
});

test("[GRANT-7] a deleted record pays for only one of many concurrent deltas", async () => {
  const { commit, used } = await project(MIB, 1);
  await commit({ puts: [put(inodeKey(5), MIB)] });
  const swaps = range(8).map((i) => commit({ puts: [put(inodeKey(10 + i), MIB)], deletePrefixes: [inodePrefix(5)] }));
  expect([(await Promise.all(swaps)).filter((outcome) => outcome === "ok").length, await used()]).toEqual([1, MIB]);
});

test("[GRANT-7] appends, empty records and chunk lists count, and counters need an inode", async () => {
  const appends = await project(10 * KIB);
  await appends.commit({ puts: [put(regionKey(5, 0), KIB)] });
  expect(await appends.fill(() => ({ puts: [{ ...put(regionKey(5, 0), KIB), isAppend: true }] }))).toBe(9);

  const empty = await project(18_000);
  expect(await empty.fill((i) => ({ puts: range(100).map((region) => put(regionKey(10 + i, region), 0)) }))).toBe(10);

  const { client, commit, fill, used } = await project(100 * KIB);
  const ids = range(20).map(() => randomBytes(32));
  for (const id of ids) await upload(client, id, 50);
  // Each chunk takes a block, and each record its key and its list.
  expect(await fill((i) => ({ puts: [put(regionKey(5, i), 0, [...ids, ...ids])] }))).toBe(Math.floor((20 * KIB) / (18 + 20 * 32 + 4)));
  await commit({ deletePrefixes: [inodePrefix(5)] });
  expect(await used()).toBe(0);

  expect(await commit({ bumps: [bump(6)] })).toBe("bad_request");
  expect(await commit({ puts: [put(inodeKey(6), 50)], bumps: [bump(6)] })).toBe("ok");
  expect(await commit({ deletePrefixes: [inodePrefix(6)], bumps: [bump(6)] })).toBe("bad_request");
  expect(await commit({ deletes: [inodeKey(6)] })).toBe("bad_request");
});

test("[GRANT-7] the history of a snapshot ends at the overdraft, and deleting still works", async () => {
  const { commit, fill, used, snapshot } = await project(20 * MIB);
  const overwrite = (i: number) => ({ puts: [put(inodeKey(10 + i), MIB)] });
  expect(await fill(overwrite)).toBe(20);
  await snapshot();
  expect(await fill(overwrite)).toBe(Math.floor(overdraftOf(20 * MIB) / MIB));
  expect(await commit({ puts: [put(inodeKey(50), MIB)], deletePrefixes: [inodePrefix(29)] })).toBe("over_quota");
  expect(await commit({ deletePrefixes: range(20).map((i) => inodePrefix(10 + i)) })).toBe("ok");
  expect(await used()).toBe(20 * MIB);
});

test("[GRANT-7] a little credit in each of many sessions lets through no more than the overdraft", async () => {
  const { ns, another, commit, used } = await project(KIB);
  const clients = await Promise.all(range(8).map(() => another()));
  for (const client of clients) await client.call("namespaceCredit", { ns, bytes: 100, needed: 100 });
  for (const [i, client] of clients.entries()) {
    const id = randomBytes(32);
    await upload(client, id, 3 * MIB);
    await commit({ puts: [put(regionKey(5, i), 60, [id])] }, client);
  }
  expect(await used()).toBeWithin(15 * MIB, KIB + 2 * overdraftOf(KIB));
});

test("[GRANT-7] a chunk is charged with its stored size, also if its commit overtakes its upload", async () => {
  const { client, commit, used } = await project(MIB);
  const refer = (id: Uint8Array) => commit({ puts: [put(regionKey(5, count), 60, [id])] });
  const large = randomBytes(32);
  await upload(client, large, 2 * MIB);
  await upload(client, large, 50);
  expect(await refer(large)).toBe("over_quota");
  for (const id of range(8).map(() => randomBytes(32))) await Promise.all([upload(client, id, 2 * MIB), refer(id)]);
  expect(await used()).toBe(0);
});

test("[GRANT-7] a repeated delta id charges nothing, and does not end the charge of an upload", async () => {
  const { ns, client, used } = await project(5 * MIB);
  const send = (parts: Partial<Delta>) => client.call("commit", { ns, delta: makeDelta(1, parts) });
  const credit = async () => (await client.call("credit", { bytes: 200 * MIB, needed: 200 * MIB })).response.granted;
  await send({ deletes: [inodeKey(5)] });
  const id = randomBytes(32);
  await upload(client, id, 4 * MIB);
  const before = await credit();
  expect((await send({ puts: [put(regionKey(5, 0), 60, [id])] })).response).toMatchObject({ replayed: true });
  expect([await used(), await credit()]).toEqual([0, before]);
  await client.close();
});

test("[GRANT-7] while a change of limits waits for batches, only the holders of exclusive leases can send a few", async () => {
  const { another, commit, fill, limit, used } = await project(null);
  const [recalled, acknowledged] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const onRecall = (): Promise<void> => {
    recalled.resolve();
    return acknowledged.promise;
  };
  const holder = await another({ onRecall });
  await commit({ puts: [put(inodeKey(5), KIB)], leases: [5], wantsExclusive: true }, holder);
  const changed = limit({ bytes: KIB });
  await recalled.promise;
  const batch = (i: number) => ({ puts: [put(inodeKey(10 + i), KIB)], isBuffered: true });
  expect(await fill(batch)).toBe(0);
  for (const i of range(8)) await commit(batch(i), holder);
  acknowledged.resolve();
  await changed;
  expect(await used()).toBe(5 * KIB);
  await holder.close();
});

test("[GRANT-4] a revocation or an expiry frees the uploads of a session, of an ended one, and of one that never began", async () => {
  const [revoked, expiring] = [await project(10 * MIB), await project(null, null, 5_000)];
  const ids: Uint8Array[] = [];
  for (const { client, another } of [expiring, revoked]) {
    const sessionId = newSessionId();
    const [ended, left] = [await another({ sessionId }), await another({ sessionId, role: "data" })];
    await ended.close();
    for (const by of [client, left, await another({ role: "data" })]) {
      ids.push(randomBytes(32));
      expect(await upload(by, ids.at(-1) as Uint8Array, KIB)).toBe("ok");
    }
  }
  await operator.call("certificateRevoke", { serials: [revoked.serial], force: true, all: false });
  const isGone = async (id: Uint8Array) => (await outcomeOf(operator.call("chunkGet", { id, offset: 0, length: 1 }))) === "not_found";
  await until(async () => (await Promise.all(ids.map(isGone))).every(Boolean), "the uploads to be collected");
});

const AT_THE_LIMIT = `
import errno, os, sys
def refused(call):
    try: call(); return "ok"
    except OSError as error: return errno.errorcode[error.errno]
held = open("d/held", "rb")
os.rename("d/0", "d/" + "n" * 255); os.rename("d/1", "d/2"); os.chmod("d/3", 0o600); os.utime("d/3")
os.truncate("large", 70_000); os.truncate("d/4", 10); os.truncate("d/5", 0); os.removexattr("d/6", "user.a")
for name in ("link", "held", "7"): os.unlink("d/" + name)
os.rmdir("d/empty"); held.close()
print(refused(lambda: os.mkdir("new")), refused(lambda: os.setxattr("d/3", "user.b", b"x")))
print(os.path.getsize("large"), len(os.listdir("d")))
`;

test("[NODE-8] far above its limit and under a snapshot, a grant's mount can still rename, truncate and delete", async () => {
  const { ns, limit, snapshot } = await project(100 * MIB);
  const file = join(tempDirectory(), "grant.json");
  const issuer = ["--ca", pki, "--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, "--namespace", ns, "--expires", "1h", "--out", file]);
  const mountIt = () => TestMount.mount({ addr: node.addr, credentials: async () => file }, { namespace: ns });
  const writer = await mountIt();
  const prepare = `mkdir -p d/empty gone/a; touch gone/a/f; rm -r gone; head -c 1M /dev/urandom > large
    for i in $(seq 0 9) held; do head -c 20000 /dev/urandom > d/$i; done; ln d/8 d/link; setfattr -n user.a -v 1 d/6`;
  await runOk("sh", ["-ec", prepare], { cwd: writer.path });
  await writer.unmount();
  await snapshot();
  await limit({ bytes: KIB, inodes: 1 });
  await using mount = await mountIt();
  expect(await runOk("python3", ["-c", AT_THE_LIMIT], { cwd: mount.path })).toBe("EDQUOT EDQUOT\n70000 8\n");
  await runOk("sh", ["-ec", "rm -r d large; sync ."], { cwd: mount.path });
});
