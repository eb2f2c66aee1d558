/** Everything that kiseki relies on in etcd, through kiseki's client. The real etcd and the model run this one suite. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { EtcdClient } from "#node/cluster/etcd/client.ts";
import { decodeWatch, encodeCompaction, encodeRange, encodeWatch, encodeWatchProgress } from "#node/cluster/etcd/codec.ts";
import { DATA_LOSS, isAccessDenied, isOutOfSpace, isPermanent } from "#node/cluster/etcd/grpc.ts";
import { type Change, endOfPrefix, type KeyValue, type WatchResponse } from "#node/cluster/etcd/messages.ts";
import { etcdNetwork } from "#node/cluster/etcd/network.ts";
import { until } from "../../../support/deadline.ts";
import { callEtcd, type EtcdUnderTest, setCorruptAlarm } from "./real.ts";
import type { EtcdVersion } from "./versions.ts";

const QUOTA_BYTES = 16 * 1024 * 1024;
const ROOT = { user: "root", password: "root's secret", prefix: null };
const NODE = { user: "node", password: "pässword: with spaces", prefix: "kiseki/" };

const put = (key: string, value = "", lease = 0n): Change => ({ put: key, value, lease });
const show = ({ key, value }: KeyValue): string => `${key}=${Buffer.from(value)}`;
const eventsIn = (responses: readonly WatchResponse[]): string[] =>
  responses.flatMap(({ events }) => events).map((event) => (event.deleted ? `-${event.key}` : show(event)));
const failureOf = (call: Promise<unknown>): Promise<unknown> => call.then(() => null).catch((error: unknown) => error);

/** `start` gets the quota. The tests share one etcd, and the last ones enable its access control. */
export function etcdConformance(name: string, version: EtcdVersion, start: (quotaBytes: number) => Promise<EtcdUnderTest>): void {
  describe(`${name} ${version.version}`, () => {
    let server: EtcdUnderTest;
    let etcd: EtcdClient;
    const clients: EtcdClient[] = [];
    const connect = (login?: { user: string; password: string }): EtcdClient => {
      const client = new EtcdClient({ endpoints: [server.url], login });
      clients.push(client);
      return client;
    };
    const write = async (...changes: Change[]): Promise<number> => (await etcd.txn([], changes)).revision;
    const watch = (prefix: string, from: number, client = etcd) => {
      const responses: WatchResponse[] = [];
      const { done, cancel } = client.watch(prefix, from, (response) => responses.push(response));
      return { responses, ended: failureOf(done), [Symbol.dispose]: cancel };
    };
    /** Without the corrections of WatchStream. */
    const rawWatch = (prefix: string, fromRevision: number) => {
      const responses: WatchResponse[] = [];
      const connection = etcdNetwork.connect(server.url);
      const request = encodeWatch({ key: prefix, end: endOfPrefix(prefix), fromRevision, id: 1 });
      const onMessage = (message: Uint8Array): void => void responses.push(decodeWatch(message));
      const { done, send } = connection.stream("/etcdserverpb.Watch/Watch", request, onMessage, { isOpen: true });
      void failureOf(done);
      return { responses, send, [Symbol.dispose]: () => connection.close() };
    };

    beforeAll(async () => {
      server = await start(QUOTA_BYTES);
      etcd = connect();
    }, 60_000);
    afterAll(async () => {
      for (const client of clients) client.close();
      await server[Symbol.asyncDispose]();
    });

    test("a transaction has one revision, and one that changes nothing has none", async () => {
      const revision = await write(put("t/a", "1"), put("t/ab", "2"));
      expect((await etcd.list("t/")).values.map(({ modRevision }) => modRevision)).toEqual([revision, revision]);
      expect(await write({ remove: "t/none" })).toBe(revision);
      expect(await write({ remove: "t/a" })).toBe(revision + 1);
      expect(await etcd.get("t/a")).toBeNull();
      expect((await etcd.list("t/")).values.map(show)).toEqual(["t/ab=2"]);
    });

    test("a transaction applies only if all its comparisons hold", async () => {
      const revision = await write(put("c/a", "1"), put("c/gone"));
      await write({ remove: "c/gone" });
      const cases: [Parameters<EtcdClient["txn"]>[0], boolean][] = [
        [[{ key: "c/a", modRevision: revision }], true],
        [[{ key: "c/a", modRevision: 0 }], false],
        [[{ key: "c/gone", modRevision: 0 }], true],
        [[{ key: "c/gone", modRevision: revision }], false],
        [[{ key: "c/a", value: "1" }], true],
        [[{ key: "c/gone", value: "" }], false],
        [[{ prefix: "c/", unchangedSince: revision }], true],
        [[{ prefix: "c/", unchangedSince: revision - 1 }], false],
        [[{ prefix: "nothing/", unchangedSince: 0 }], true],
        [
          [
            { key: "c/a", value: "1" },
            { key: "c/a", value: "2" },
          ],
          false,
        ],
      ];
      for (const [i, [compares, holds]] of cases.entries()) {
        const { succeeded } = await etcd.txn(compares, [put(`outcome/${i}`)]);
        expect([i, succeeded, (await etcd.get(`outcome/${i}`)) !== null]).toEqual([i, holds, holds]);
      }
    });

    test("duplicate keys, too many operations, too many bytes and unknown leases are refused permanently", async () => {
      const refused: Change[][] = [
        [put("r/a"), put("r/a")],
        [put("r/a"), { remove: "r/", end: "r0" }],
        Array.from({ length: 129 }, (_, i) => put(`r/${i}`)),
        [put("r/a", "x".repeat(1_600_000))],
        [put("r/b"), put("r/a", "", 12_345n)],
      ];
      for (const changes of refused) expect(isPermanent(await failureOf(write(...changes)))).toBe(true);
      expect((await etcd.list("r/")).values).toEqual([]);
    });

    test("a listing of many pages is complete and ordered, also from a revision on", async () => {
      const keys = Array.from({ length: 1_200 }, (_, i) => `l/${String(i).padStart(4, "0")}`);
      const writeAll = async (some: string[], value: string): Promise<void> => {
        for (let at = 0; at < some.length; at += 100) await write(...some.slice(at, at + 100).map((key) => put(key, value)));
      };
      await writeAll(keys, "old");
      const since = (await etcd.list("none/")).revision + 1;
      const newer = keys.filter((_, i) => i % 3 === 1);
      await writeAll(newer, "new");
      expect((await etcd.list("l/")).values.map(show)).toEqual(keys.map((key, i) => `${key}=${i % 3 === 1 ? "new" : "old"}`));
      expect((await etcd.list("l/", { since })).values.map(show)).toEqual(newer.map((key) => `${key}=new`));
      expect((await etcd.list("l/", { since, keysOnly: true })).values.map(show)).toEqual(newer.map((key) => `${key}=`));
      await write({ remove: "l/", end: "l/1199" });
      expect((await etcd.list("l/")).values.map(show)).toEqual(["l/1199=old"]);
    });

    test("a watch reports past and new changes in order, from its revision on", async () => {
      await write(put("w/before"));
      const from = await write(put("w/a", "1"));
      await write({ remove: "w/a" }, put("x/other"));
      using watching = watch("w/", from);
      await until(() => eventsIn(watching.responses).length === 2);
      await write(put("w/c", "2"), put("w/b", "3"));
      await until(() => eventsIn(watching.responses).length === 4);
      expect(eventsIn(watching.responses)).toEqual(["w/a=1", "-w/a", "w/c=2", "w/b=3"]);
    });

    test("a watch can omit deletions, gets a large backlog in fragments, and ends on request", async () => {
      const from = await write(put("f/0"));
      await write({ remove: "f/0" });
      for (let i = 1; i <= 3; i++) await write(put(`f/${i}`, "x".repeat(800_000)));
      const responses: WatchResponse[] = [];
      const stream = etcd.watches();
      const id = stream.begin({ key: "f/", end: "f0", fromRevision: from, putsOnly: true }, (response) => responses.push(response));
      await until(() => eventsIn(responses).length >= 4);
      expect(eventsIn(responses).map((event) => event.slice(0, 3))).toEqual(["f/0", "f/1", "f/2", "f/3"]);
      expect(responses.filter(({ events }) => events.length > 0).map(({ fragment }) => fragment)).toEqual([true, false]);
      stream.end(id);
      await until(() => responses.at(-1)?.canceled === true);
      stream.close();
      await write({ remove: "f/", end: "f0" });
    });

    test("a watch that starts beyond the current revision gets progress responses only from older versions", async () => {
      for (const ahead of [0, 1]) {
        using watching = rawWatch("idle/", (await write(put("p/any"))) + ahead);
        const expected = ahead === 0 || !version.isProgressStrict;
        const hasProgress = (): boolean => watching.responses.some(({ id }) => id < 0);
        await until(() => {
          watching.send(encodeWatchProgress());
          return !expected || hasProgress();
        });
        // The response to a later request on the stream shows that the progress request was processed.
        watching.send(encodeWatch({ key: "p/", end: "p0", fromRevision: 0, id: 2 }));
        await until(() => watching.responses.some(({ id }) => id === 2));
        expect(hasProgress()).toBe(expected);
      }
    });

    test("compaction ends older reads and watches, and may be repeated", async () => {
      const old = await write(put("h/a", "1"));
      const revision = await write(put("h/a", "2"));
      await etcd.compact(revision, true);
      expect(String(await failureOf(callEtcd(server.url, "KV/Compact", encodeCompaction(revision, false))))).toContain(
        "has been compacted",
      );
      await etcd.compact(revision);
      expect(String(await failureOf(etcd.compact(revision + 1)))).toContain("future revision");
      expect(
        String(await failureOf(callEtcd(server.url, "KV/Range", encodeRange("h/a", undefined, { limit: 1, revision: old })))),
      ).toContain("compacted");
      using watching = watch("h/", old);
      await until(() => watching.responses.some(({ canceled, compacted }) => canceled && compacted));
      expect((await etcd.list("h/")).values.map(show)).toEqual(["h/a=2"]);
    });

    test("older versions lose a deletion at the compacted revision; the client reports the compaction instead", async () => {
      await write(put("d/a"));
      const revision = await write({ remove: "d/a" });
      await write(put("d/b"));
      await etcd.compact(revision, true);
      using raw = rawWatch("d/", revision);
      await until(() => eventsIn(raw.responses).includes("d/b="));
      expect(eventsIn(raw.responses).includes("-d/a")).toBe(!version.dropsCompactedDeletions);
      using watching = watch("d/", revision);
      await until(() => watching.responses.some(({ compacted }) => compacted));
    });

    test("keys are deleted together when their lease is revoked or expires, and not before its time", async () => {
      const long = await etcd.grantLease(600);
      const from = await write(put("e/a", "", long.id), put("e/b", "", long.id), put("e/detached", "", long.id));
      await write(put("e/detached"));
      expect((await etcd.get("e/a"))?.lease).toBe(long.id);
      expect(await etcd.keepLease(long.id, "e/a", 30_000)).toBe(600);
      await etcd.revokeLease(long.id);
      expect(await etcd.list("e/")).toMatchObject({ revision: from + 2, values: [{ key: "e/detached" }] });
      expect(await etcd.keepLease(long.id, "e/a", 30_000)).toBe(0);

      const askedMs = performance.now();
      const short = await etcd.grantLease(1);
      // On a loaded machine the lease may be over already.
      await failureOf(write(put("e/c", "", short.id)));
      await until(async () => (await etcd.get("e/c")) === null);
      expect(performance.now() - askedMs).toBeGreaterThan(990);
    });

    test("the status has the version, the leader, the quota and the CORRUPT alarm", async () => {
      expect((await etcd.statuses())[0]?.status).toMatchObject({
        version: version.version,
        isLeader: true,
        quotaBytes: QUOTA_BYTES,
        alarms: [],
      });
      await setCorruptAlarm(server.url, true);
      expect((await etcd.statuses())[0]?.status?.alarms).toEqual(["CORRUPT"]);
      expect(await failureOf(write(put("s/a")))).toMatchObject({ status: DATA_LOSS });
      await setCorruptAlarm(server.url, false);
      await write(put("s/a"));
    });

    test("at its quota etcd refuses puts and leases until it is compacted, defragmented and disarmed", async () => {
      const value = "x".repeat(1_000_000);
      await until(async () => isOutOfSpace(await failureOf(write(put("q/large", value)))));
      expect(isOutOfSpace(await failureOf(etcd.grantLease(60)))).toBe(true);
      await until(async () => (await etcd.statuses())[0]?.status?.alarms.includes("NOSPACE") === true);
      expect((await etcd.get("q/large"))?.value.length).toBe(value.length);
      await until(async () => {
        await etcd.freeSpace();
        return (await failureOf(write(put("q/large", value)))) === null;
      });
    });

    test("a user reaches only its prefix, and the client renews its token", async () => {
      const node = connect(NODE);
      await node.txn([], [put("kiseki/a", "1")]);
      await server.enableAccessControl([ROOT, NODE]);
      for (const round of ["2", "3"]) {
        const { revision } = await node.txn([], [put("kiseki/a", round)]);
        using watching = watch("kiseki/", revision, node);
        await until(() => eventsIn(watching.responses).includes(`kiseki/a=${round}`));
        await server.expireTokens();
      }
      for (const denied of [
        () => node.get("other"),
        () => etcd.get("kiseki/a"),
        () => connect({ ...NODE, password: "wrong" }).get("kiseki/a"),
      ])
        expect(isAccessDenied(await failureOf(denied()))).toBe(true);
      using refused = watch("other/", 0, node);
      expect(isAccessDenied(await refused.ended)).toBe(true);
    });

    test("newer versions keep compaction and the status for the role root", async () => {
      const node = connect(NODE);
      const { revision } = await node.txn([], [put("kiseki/b")]);
      expect(isAccessDenied(await failureOf(node.compact(revision)))).toBe(version.compactionNeedsRoot);
      expect((await node.statuses())[0]?.status?.version).toBe(version.statusNeedsRoot ? null : version.version);
      await node.findLeader();
      expect(isAccessDenied(await failureOf(node.freeSpace()))).toBe(true);
      await connect(ROOT).freeSpace();
    });
  });
}
