import { expect, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey } from "#common/protocol/model/record-keys.ts";
import { FsError } from "../posix/errno.ts";
import { Batch } from "./batch.ts";
import type { Change } from "./change.ts";
import { PROVISIONAL_MIN, WriteBehind } from "./write-behind.ts";

const DIRECTORY = 1;
const DELTA: Delta = {
  id: 1,
  resolvedBelow: 1,
  checks: [],
  puts: [],
  deletes: [],
  deletePrefixes: [],
  bumps: [],
  leases: [],
  durable: false,
  wantsExclusive: true,
  isBuffered: true,
};

function making(number: number): Change {
  const key = dentryKey(DIRECTORY, new Uint8Array(16).fill(number));
  const record = { fileId: "", link: 0, chunks: [], plaintext: new Uint8Array(1) };
  return {
    checks: [
      { kind: "absent", key },
      { kind: "absent", key: inodeKey(number) },
    ],
    puts: [
      { ...record, key },
      { ...record, key: inodeKey(number) },
    ],
    leases: [number],
    isKnown: true,
  };
}

test("while the node refuses batches, every waiter gets the error, and everything is sent once it accepts them", async () => {
  let isFull = true;
  const full = new FsError("ENOSPC", "full", { cause: new NodeError("no_space") });
  const notLeased: number[] = [];
  const behind = new WriteBehind(
    {
      leasesHold: () => true,
      countersOf: () => null,
      likelyNext: () => [],
      settled: () => {},
      notLeased: (numbers) => void notLeased.push(...numbers),
      originOf: () => null,
    },
    {
      toDelta: () => DELTA,
      send: async () => {
        await Bun.sleep(1);
        if (isFull) throw full;
        return { ok: true, seq: 1, counters: [], leased: [2] };
      },
      forget: () => {},
    },
    { rebase: () => expect.unreachable("a full node is no conflict"), rebased: () => {} },
  );
  behind.granted([DIRECTORY], [DIRECTORY], behind.now);
  expect(behind.accept(making(2))).toMatchObject({ ok: true });
  const first = behind.flush();
  expect(behind.accept(making(3))).toMatchObject({ ok: true });
  const second = behind.flush();
  const outcomes = await Promise.allSettled([first, second]);
  expect(outcomes).toEqual([
    { status: "rejected", reason: full },
    { status: "rejected", reason: full },
  ]);
  expect(behind.stall).toBe("full");
  isFull = false;
  await behind.flush();
  expect([behind.isEmpty, behind.stats.lost]).toEqual([true, 0]);
  // The node may grant no lease.
  expect(notLeased).toEqual([3]);
});

/** A queue with the lease of DIRECTORY, whose node accepts every batch. */
function accepting(settled = (): void => {}): WriteBehind {
  const behind = new WriteBehind(
    { leasesHold: () => true, countersOf: () => null, likelyNext: () => [], settled, notLeased: () => {}, originOf: () => null },
    { toDelta: () => DELTA, send: async () => ({ ok: true, seq: 1, counters: [], leased: [] }), forget: () => {} },
    { rebase: () => expect.unreachable("the node has the batch"), rebased: () => {} },
  );
  behind.granted([DIRECTORY], [DIRECTORY], behind.now);
  return behind;
}

test("a failure after the node has applied a batch is reported, and the batch is not rebased", async () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const behind = accepting(() => {
    throw new Error("a bug");
  });
  behind.accept(making(2));
  await behind.flush();
  expect([behind.isEmpty, behind.stats.lost]).toEqual([true, 0]);
  expect(lines).toMatchObject([{ invariant: "held leases", version: PROVISIONAL_MIN }]);
  logViolationsTo(() => undefined);
});

test("an adopted batch with a version of this process is reported, and that version is skipped", async () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const behind = accepting();
  behind.adopt([new Batch(PROVISIONAL_MIN)], new Map(), []);
  expect(behind.accept(making(2))).toMatchObject({ seq: PROVISIONAL_MIN + 1 });
  await behind.flush();
  expect(lines).toMatchObject([{ invariant: "journal", version: PROVISIONAL_MIN }]);
  logViolationsTo(() => undefined);
});

test("nothing is buffered until a recall's flush has ended", async () => {
  const behind = accepting();
  behind.accept(making(2));
  const givingUp = behind.giveUp([2]);
  const result = behind.accept(making(3));
  await givingUp;
  expect([result, behind.isEmpty]).toEqual([null, true]);
});
