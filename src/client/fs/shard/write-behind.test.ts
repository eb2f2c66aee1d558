import { expect, test } from "bun:test";
import { NodeError } from "#common/protocol/errors.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey } from "#common/protocol/model/record-keys.ts";
import { FsError } from "../posix/errno.ts";
import type { Change } from "./change.ts";
import { WriteBehind } from "./write-behind.ts";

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
