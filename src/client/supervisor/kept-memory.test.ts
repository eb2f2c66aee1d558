import { expect, test } from "bun:test";
import { NAMESPACE_SPAN } from "#client/fs/inodes/namespace.ts";
import { StoreMemory } from "#common/transport/rpc-client/rollback-detector.ts";
import { KeptMemory } from "./kept-memory.ts";

const [OLD, NEW, CLOSED, FENCED] = [NAMESPACE_SPAN + 2, NAMESPACE_SPAN + 3, NAMESPACE_SPAN + 4, NAMESPACE_SPAN + 5];

function withCommits(): KeptMemory {
  const kept = KeptMemory.create(0);
  kept.namespaceOpened("n", 1);
  kept.committed(OLD, 10);
  kept.committed(NEW, 12);
  kept.committed(CLOSED, 13);
  kept.committed(CLOSED, 0);
  kept.writeLost(FENCED, true);
  return kept;
}

test("a new process detects that the node has lost a commit of the crashed one", () => {
  const id = new Uint8Array(16);
  const known = { instance: id.toHex(), startId: id.toHex(), start: 1, durable: { n: 10 }, ids: {} };
  const lostAt = (recoveredSeq: number): unknown => {
    const namespaces = [{ name: "n", id: new Uint8Array(8), seq: 20, durableSeq: 20, recoveredSeq }];
    const memory = new StoreMemory(known, withCommits().acknowledged);
    return memory.verify({ instance: id, start: 2, startId: id, knowsLastStart: true, namespaces });
  };
  expect(lostAt(11)).toMatchObject({ lost: [{ name: "n", recoveredSeq: 11 }] });
  expect(lostAt(12)).toEqual({ kind: "same", lost: [] });
});

test("only open files with a lost commit are fenced, and a commit lifts no fence", () => {
  const kept = withCommits();
  kept.committed(FENCED, 9);
  kept.writeLost(NEW, false);
  expect(kept.writesLost).toEqual(new Set([FENCED]));
  expect(kept.tailLost("other", 0)).toBe(0);
  expect(kept.tailLost("n", 10)).toBe(1);
  expect(kept.writesLost).toEqual(new Set([FENCED, NEW]));
});
