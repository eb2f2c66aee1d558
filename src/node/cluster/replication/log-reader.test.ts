/** No entry of a tenant's log is skipped, whatever happens during the read. */
import { expect, test } from "bun:test";
import { until } from "#test/support/deadline.ts";
import type { KeyValue, WatchResponse } from "../etcd/messages.ts";
import type { WatchStream } from "../etcd/watch-stream.ts";
import { LogReader } from "./log-reader.ts";

const entry = (seq: number): KeyValue => ({ key: `p/~log/t/ns/${seq}/0-1`, value: new Uint8Array(0), modRevision: seq, lease: 0n });

/** A fake etcd with entries 1 to 9. It responds on request, and has compacted the revisions that watches ask for. */
function slowEtcd() {
  const asked: { since: number; response: () => void }[] = [];
  const stream = {
    done: new Promise<void>(() => undefined),
    begin: (_: unknown, onResponse: (response: WatchResponse) => void) => {
      queueMicrotask(() =>
        onResponse({ canceled: true, compacted: true, fragment: false, revision: 9, events: [] } as unknown as WatchResponse),
      );
      return 1;
    },
    end: () => undefined,
    close: () => undefined,
  } as unknown as WatchStream;
  const list = (_: string, { since = 0 } = {}): Promise<{ revision: number; values: KeyValue[] }> =>
    new Promise((resolve) => {
      const values = [1, 2, 3, 4, 5, 6, 7, 8, 9].filter((seq) => seq >= since).map(entry);
      asked.push({ since, response: () => resolve({ revision: 9, values }) });
    });
  return { asked, etcd: { list, watches: () => stream } };
}

test("a new owner gets all entries, even if the tenant is dropped during the read from etcd", async () => {
  const { asked, etcd } = slowEtcd();
  const got: number[] = [];
  const reader = new LogReader(etcd, "p/", ({ modRevision }) => got.push(modRevision));
  reader.follow("t", 5);
  const done = reader.catchUp("t");
  reader.leave("t");
  for (const { response } of asked) response();
  await done;
  expect(got).toEqual([5, 6, 7, 8, 9]);
  reader.stop();
});

test("a reread happens even while a read of later entries is in flight", async () => {
  const { asked, etcd } = slowEtcd();
  const reader = new LogReader(etcd, "p/", () => undefined);
  reader.follow("t", 8);
  await until(() => asked.length > 0);
  reader.again("t", 3);
  asked[0]?.response();
  await until(() => asked.length > 1);
  expect(asked.map(({ since }) => since)).toEqual([8, 3]);
  reader.stop();
});

test("listed parts come in the order of their writing, so the last one never completes an entry with a dead owner's parts", async () => {
  const parts = Array.from({ length: 12 }, (_, part) => ({ ...entry(1), key: `p/~log/t/ns/1/${part}-12`, modRevision: 1 + part }));
  const list = async () => ({ revision: 12, values: parts.toSorted((a, b) => (a.key < b.key ? -1 : 1)) });
  const got: string[] = [];
  await new LogReader({ ...slowEtcd().etcd, list }, "p/", ({ key }) => got.push(`p/${key}`)).catchUp("t");
  expect(got).toEqual(parts.map(({ key }) => key));
});
