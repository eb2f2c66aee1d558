/** A modified client stays inside the scope of its grant, and lies about the content of its requests. Each kind of store runs this suite. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { RdmaPath } from "#client/transfer/rdma-path.ts";
import { BufferSink, testThread, untilOpen } from "#client/transfer/testing/fabric.ts";
import { issueGrant } from "#common/pki/certificates.ts";
import { issueForTenant, readCluster } from "#common/pki/cluster.ts";
import { CHUNK_ID_BYTES, MIB, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { Delta, Put } from "#common/protocol/messages.ts";
import { markedChunkId } from "#common/protocol/model/chunk-ids.ts";
import { inodeKey, inodePrefix, regionKey, regionPrefix } from "#common/protocol/model/record-keys.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { until } from "../deadline.ts";
import { declareFault } from "../harness.ts";
import { connect, identityIn, outcomeOf } from "./modified-client.ts";
import type { TestNode } from "./test-node.ts";

export const FABRIC_ARGS = ["--transports", "tcp-direct"];

export interface LiedToSite {
  readonly addr: string;
  /** Started with FABRIC_ARGS. */
  readonly nodes: readonly TestNode[];
  /** The number of chunk servers that take uploads. Default: each node of a cluster is one. */
  readonly chunkServers?: number;
  /** Changes a chunk of tenant t behind the nodes. null deletes it. */
  harm(id: Uint8Array, stored: Uint8Array | null): Promise<unknown>;
}

interface Chunk {
  readonly id: Uint8Array;
  readonly body: Uint8Array;
}

/** Resolves to "ok" or an error code. */
type Route = (chunk: Chunk) => Promise<string>;

const TIMEOUT_MS = 60_000;
/** Large enough for a fabric. */
const BODY_BYTES = 200_000;
/** Just enough for each node to get an allowance. */
const QUOTA_PER_NODE_BYTES = 48 * MIB;
/** The grant reads the first, writes the second, and has no access to the third. */
const NAMESPACES = ["data", "out", "secret"] as const;
/** The CRC-32 polynomial. XORing it into a message leaves the checksum unchanged. */
const CRC_NEUTRAL = [0x41, 0x06, 0x71, 0xdb, 0x01];

/** Without a namespace, its id has no mark. */
function newChunk(ns?: string): Chunk {
  const hash = randomBytes(CHUNK_ID_BYTES);
  return { id: ns === undefined ? hash : markedChunkId(hash, ns), body: randomBytes(BODY_BYTES) };
}

/** Shorter, longer, and with the same size and checksum. */
function forgeriesOf({ id, body }: Chunk): Chunk[] {
  const twin = body.map((byte, at) => byte ^ (CRC_NEUTRAL[at - 1_000] ?? 0));
  expect(Bun.hash.crc32(twin)).toBe(Bun.hash.crc32(body));
  return [body.subarray(0, -1), Buffer.concat([body, Uint8Array.of(0)]), twin].map((forged) => ({ id, body: forged }));
}

let nextDelta = 1;
const commit = (client: NodeClient, ns: string, parts: Partial<Delta>) =>
  client.call("commit", { ns, delta: makeDelta(nextDelta++, parts) });
const putOf = (key: Uint8Array, ...chunks: Uint8Array[]): Put => ({ key, link: 0, chunks, value: Uint8Array.of(7) });
const upload = (client: NodeClient, { id, body }: Chunk) => client.call("chunkPut", { id }, { body: [body] });
const fetchChunk = (client: NodeClient, { id }: Chunk) => client.call("chunkGet", { id, offset: 0, length: SEALED_CHUNK_MAX_BYTES });

async function uploadOver(path: RdmaPath, { id, body }: Chunk): Promise<void> {
  expect(await path.put(id, body, TIMEOUT_MS)).not.toBeNull();
}

export function falseClaimsSuite(name: string, start: () => Promise<LiedToSite>): void {
  describe(`false claims at ${name}`, () => {
    let site: LiedToSite;
    let grant: TlsIdentity;
    let tenant: NodeClient;
    let holder: NodeClient;
    const { fabric } = testThread(["tcp-direct"]);
    /** The holder's fabric: to the owner, and then to each server of `elsewhere`. */
    const paths: RdmaPath[] = [];
    /** Chunk connections to the replicas, which show when those have a change. */
    const replicas: NodeClient[] = [];
    /** Chunk connections to all chunk servers and all nodes of a cluster. */
    const elsewhere: { tenant: NodeClient; holder: NodeClient }[] = [];
    let routes: Route[];
    /** The chunks that records reference. */
    const stored: Chunk[] = [];
    /** All namespaces but the writable one, and all snapshots. */
    const addresses = ["data", "secret"];
    let before: unknown;
    let nextIno = 10;

    async function store(ns: string, chunk: Chunk): Promise<Chunk> {
      await upload(tenant, chunk);
      await commit(tenant, ns, { puts: [putOf(regionKey(nextIno++, 0), chunk.id)] });
      return chunk;
    }

    const everywhere = (chunk: Chunk): Promise<string[]> => Array.fromAsync(routes, (route) => route(chunk));
    const refused = (): string[] => routes.map(() => "not_authorized");
    const records = (): Promise<unknown> =>
      Array.fromAsync(addresses, async (ns) => {
        const all = { ns, from: new Uint8Array(0), to: new Uint8Array(0), limit: 1_000 };
        return (await tenant.call("range", all)).response.records;
      });

    async function untilReplicated(snapshot: string): Promise<void> {
      for (const replica of replicas)
        await until(async () => (await outcomeOf(replica.call("get", { ns: snapshot, keys: [inodeKey(1)] }))) === "ok", "the replica");
    }

    async function expectIntact(chunk: Chunk): Promise<void> {
      await tenant.call("chunkVerify", { id: chunk.id });
      for (const client of [tenant, ...elsewhere.map((other) => other.tenant)])
        expect(Buffer.compare((await fetchChunk(client, chunk)).body, chunk.body)).toBe(0);
    }

    beforeAll(async () => {
      site = await start();
      const [first] = site.nodes as [TestNode];
      const own = identityIn(await first.credentials("t"));
      tenant = await connect(site.addr, own);
      const namespaces = [];
      for (const ns of [...NAMESPACES, "harmed"]) {
        await tenant.call("namespaceCreate", { name: ns });
        stored.push(await store(ns, newChunk()), await store(ns, newChunk(ns)));
        addresses.push(snapshotAddress(ns, (await tenant.call("snapshotCreate", { ns, name: "v1", token: 1 })).response.snapshot.id));
        const id = (await tenant.call("namespaceState", { ns })).response.state.id.toHex();
        if (ns === "data" || ns === "out") namespaces.push({ ns, id, isWritable: ns === "out", snapshot: null });
      }
      before = await records();
      const { cluster, ca } = readCluster(join(first.dataDir, "pki"));
      grant = { ca: ca.cert, ...(await issueGrant(ca, { cluster, tenant: "t", label: "job", namespaces }, 3_600_000)) };
      holder = await connect(site.addr, grant);
      paths.push(new RdmaPath(holder, fabric));
      const { members } = (await tenant.call("discover", {})).response;
      for (const { address } of members.filter(({ role }) => role === "replica"))
        replicas.push(await connect(address, own, { role: "chunks" }));
      await untilReplicated(addresses.at(-1) as string);
      const serving = async () => (await tenant.call("chunkServers", {})).response.servers.filter(({ takesUploads }) => takesUploads);
      await until(async () => (await serving()).length >= (site.chunkServers ?? members.length), "all chunk servers to be listed");
      for (const address of new Set([...members, ...(await serving())].map((one) => one.address.replace(/^:/, "127.0.0.1:")))) {
        const other = {
          tenant: await connect(address, own, { role: "chunks" }),
          holder: await connect(address, grant, { role: "chunks" }),
        };
        await until(async () => (await outcomeOf(upload(other.holder, newChunk()))) === "ok", "the node to know all namespaces");
        elsewhere.push(other);
        paths.push(new RdmaPath(other.holder, fabric, address));
      }
      await Promise.all(paths.map(untilOpen));
      routes = [
        (chunk) => outcomeOf(upload(holder, chunk)),
        ...paths.map((path) => (chunk: Chunk) => outcomeOf(uploadOver(path, chunk))),
        ...elsewhere.map((other) => (chunk: Chunk) => outcomeOf(upload(other.holder, chunk))),
      ];
    }, 180_000);

    afterAll(async () => {
      for (const path of paths) path.close();
      await fabric.close();
      await Promise.all(site.nodes.map((node) => node.kill()));
    });

    test("[GRANT-6] no upload replaces a chunk, whatever its size and checksum, not even with the tenant's credentials", async () => {
      for (const chunk of stored) {
        for (const forgery of forgeriesOf(chunk)) {
          expect(await everywhere(forgery)).toEqual(refused());
          expect(await outcomeOf(upload(tenant, forgery))).toBe("exists");
          for (const other of elsewhere) expect(await outcomeOf(upload(other.tenant, forgery))).toBe("not_authorized");
        }
      }
    });

    test("[GRANT-6] of concurrent uploads with different content under a new id, one succeeds and is stored", async () => {
      for (let round = 0; round < 8; round++) {
        const { id } = newChunk("out");
        const rivals = routes.map(() => ({ id, body: randomBytes(BODY_BYTES) }));
        const outcomes = await Promise.all(routes.map((route, i) => route(rivals[i] as Chunk)));
        expect(outcomes.toSorted()).toEqual([...refused().slice(1), "ok"]);
        await expectIntact(rivals[outcomes.indexOf("ok")] as Chunk);
      }
    });

    test("[GRANT-6] a grant uploads nothing under an unused id of another namespace", async () => {
      for (const chunk of [newChunk("data"), newChunk("secret")]) {
        expect(await everywhere(chunk)).toEqual(refused());
        expect(await outcomeOf(fetchChunk(tenant, chunk))).toBe("not_found");
      }
      expect(await everywhere(newChunk("out"))).toEqual(routes.map(() => "ok"));
    });

    test.each([
      ["corrupt", randomBytes(BODY_BYTES)],
      ["lost", null],
    ])("[GRANT-6] only the tenant's own credentials repair a %s chunk", async (_, content) => {
      declareFault();
      for (const chunk of [await store("harmed", newChunk()), await store("out", newChunk("out"))]) {
        const { id } = (await tenant.call("snapshotCreate", { ns: "out", name: `s${nextIno++}`, token: nextIno })).response.snapshot;
        const harmed = (await tenant.call("snapshotCreate", { ns: "harmed", name: `s${nextIno}`, token: nextIno })).response.snapshot;
        for (const ns of [snapshotAddress("out", id), snapshotAddress("harmed", harmed.id)]) await untilReplicated(ns);
        // The owner's caches still have it.
        for (let reads = 0; reads < 2; reads++) await fetchChunk(tenant, chunk);
        await site.harm(chunk.id, content);
        expect(await outcomeOf(tenant.call("chunkVerify", { id: chunk.id }))).toBe("damaged");
        for (const attempt of [chunk, ...forgeriesOf(chunk)]) expect(await everywhere(attempt)).toEqual(refused());
        expect((await upload(tenant, chunk)).response.existed).toBeFalse();
        stored.push(chunk);
      }
    });

    test("[GRANT-1] a fabric delivers the chunks of the grant's namespaces, and no others", async () => {
      const [readable, secret] = [stored[0], stored[2 * NAMESPACES.indexOf("secret")]] as [Chunk, Chunk];
      for (const path of paths) {
        const sink = new BufferSink(BODY_BYTES);
        expect(await outcomeOf(path.get(secret.id, 0, sink, TIMEOUT_MS, false))).toBe("not_found");
        expect(await path.get(readable.id, 0, sink, TIMEOUT_MS, false)).toBe(BODY_BYTES);
        expect(Buffer.compare(sink.bytes, readable.body)).toBe(0);
      }
    });

    test("[GRANT-1] an upload in flight gives no access to the chunk that has its id", async () => {
      const secret = stored[2 * NAMESPACES.indexOf("secret")] as Chunk;
      const attempts = forgeriesOf(secret).flatMap((forgery) => [
        upload(holder, forgery),
        fetchChunk(holder, secret),
        commit(holder, "out", { puts: [putOf(regionKey(nextIno++, 0), secret.id)] }),
      ]);
      const outcomes = await Promise.all(attempts.map(outcomeOf));
      expect(outcomes).toEqual([0, 1, 2].flatMap(() => ["not_authorized", "not_found", "missing_chunk"]));
    });

    test("[GRANT-1] each chunk server lets the grant read the chunks of its namespaces, and no others", async () => {
      const chunks = [...stored.slice(0, 2 * NAMESPACES.length), newChunk("out")];
      // A receipt that is not presented gives no access.
      await upload(elsewhere[0]?.holder ?? tenant, chunks.at(-1) as Chunk);
      for (const client of [holder, ...elsewhere.map((other) => other.holder)]) {
        const outcomes = await Promise.all(chunks.map((chunk) => outcomeOf(fetchChunk(client, chunk))));
        expect(outcomes).toEqual(["ok", "ok", "ok", "ok", "not_found", "not_found", "not_found"]);
      }
    });

    test("[GRANT-1] a receipt counts for its own chunk only, and a replay adds nothing to the tenant's usage", async () => {
      const present = async (id: Uint8Array, receipt: Uint8Array): Promise<boolean> =>
        (await holder.call("chunkReceipts", { receipts: [{ id, receipt }] })).response.areStored[0];
      const usedBytes = async (): Promise<number> =>
        (await tenant.call("tenantLimit", { bytes: undefined, inodes: undefined, namespaces: undefined })).response.used.bytes;
      for (const { id } of stored) expect(await present(id, randomBytes(33))).toBeFalse();
      for (const other of elsewhere) {
        const [chunk, usedBefore] = [newChunk("out"), await usedBytes()];
        const { receipt } = (await upload(other.holder, chunk)).response;
        for (const { id } of stored) expect(await present(id, receipt)).toBeFalse();
        for (const at of receipt.keys()) expect(await present(chunk.id, receipt.with(at, (receipt[at] ?? 0) ^ 1))).toBeFalse();
        for (let times = 0; times < 3; times++) expect(await present(chunk.id, receipt)).toBeTrue();
        expect((await usedBytes()) - usedBefore).toBeLessThan(2 * BODY_BYTES);
      }
    });

    test("[GRANT-1] false references, checks and keys release no chunk of another namespace or of a snapshot", async () => {
      const readable = stored.slice(0, 4).map(({ id }) => id);
      const key = regionKey(nextIno++, 0);
      for (const malformed of [regionPrefix(10), key.subarray(0, -1), Uint8Array.of(...key, 0)]) {
        for (const parts of [{ puts: [putOf(malformed, ...readable)] }, { deletes: [malformed] }])
          expect(await outcomeOf(commit(holder, "out", parts))).toBe("not_authorized");
      }
      expect(await outcomeOf(commit(holder, "out", { puts: [putOf(inodeKey(10), ...readable)] }))).toBe("not_authorized");
      expect(await outcomeOf(commit(holder, "out", { puts: [putOf(key, newChunk("out").id)] }))).toBe("missing_chunk");
      for (const isBuffered of [false, true]) {
        const puts = [putOf(key, ...readable), putOf(key), putOf(key, ...readable)];
        expect((await commit(holder, "out", { puts, deletes: [key, key], isBuffered })).response.ok).toBeTrue();
        const lie = { checks: [{ kind: "absent" as const, key }], puts: [putOf(key)], isBuffered };
        expect((await commit(holder, "out", lie)).response).toEqual({ ok: false, failed: [0] });
      }
      // All records of the first files, twice, and then the last one.
      const deletePrefixes = [10, 11, 12, 13, 10, 11, 12, 13, nextIno - 1].map(inodePrefix);
      expect((await commit(holder, "out", { deletePrefixes })).response.ok).toBeTrue();
      await holder.call("chunkRelease", { ids: stored.flatMap(({ id }) => [id, id]) });
      for (const [part, own] of Map.groupBy(stored, ({ id }) => id[0] ?? 0)) {
        const { chunks, keptChunks, freedChunks } = (await tenant.call("gc", { part, dryRun: true })).response;
        expect(chunks - keptChunks - freedChunks).toBe(own.length);
      }
    });

    test("[GRANT-5] uploads whose receipts are withheld use up the grant's bound, at whichever server", async () => {
      const quotaBytes = site.nodes.length * QUOTA_PER_NODE_BYTES;
      const operator = await connect(site.addr, await issueForTenant(join((site.nodes[0] as TestNode).dataDir, "pki"), "t"));
      const limit = async (bytes?: number) => (await operator.call("namespaceLimit", { ns: "out", bytes, inodes: undefined })).response;
      const reserve = async (bytes: number) => (await holder.call("credit", { bytes, needed: bytes })).response.granted;
      const outcomeAt = (server: NodeClient, bytes: number) =>
        outcomeOf(upload(server, { ...newChunk("out"), body: new Uint8Array(bytes) }));
      const outcomes = (bytes: number) => Promise.all(elsewhere.map((other) => outcomeAt(other.holder, bytes)));
      // Each accepted probe counts towards the bound, so every server gets only one.
      const probeEach = async () => {
        for (const other of elsewhere) await until(async () => (await outcomeAt(other.holder, 100)) === "ok", "the allowance");
      };
      await limit(1);
      await until(async () => (await outcomes(100)).every((outcome) => outcome === "over_quota"), "all nodes to learn the limit");
      for (const path of paths.slice(1)) expect(await outcomeOf(uploadOver(path, newChunk("out")))).toBe("over_quota");
      await limit(quotaBytes);
      // A session's uploads from before the limit count from its next upload on. Those of the tests above must be in `whole`.
      await probeEach();
      const whole = await reserve(2 * quotaBytes);
      await reserve(0);
      await probeEach();
      let storedBytes = 0;
      for (let accepted = 1; accepted > 0 && storedBytes < 2 * quotaBytes; storedBytes += accepted * MIB)
        accepted = (await outcomes(MIB)).filter((outcome) => outcome === "ok").length;
      expect(storedBytes).toBeWithin(elsewhere.length * MIB, quotaBytes);
      expect(Math.abs(whole - storedBytes - (await reserve(2 * quotaBytes)))).toBeLessThan(2 * MIB);
    });

    test("[GRANT-1, GRANT-6] afterwards all other namespaces, all snapshots and their chunks are unchanged", async () => {
      expect(await records()).toEqual(before);
      for (const chunk of stored) await expectIntact(chunk);
    });
  });
}
