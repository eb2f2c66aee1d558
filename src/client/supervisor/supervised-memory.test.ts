import { expect, test } from "bun:test";
import { NAMESPACE_SPAN } from "#client/fs/inodes/namespace.ts";
import { StoreMemory } from "#common/transport/rpc-client/rollback-detector.ts";
import { SupervisedMemory } from "./supervised-memory.ts";

const [OLD, NEW, CLOSED, FENCED] = [NAMESPACE_SPAN + 2, NAMESPACE_SPAN + 3, NAMESPACE_SPAN + 4, NAMESPACE_SPAN + 5];

function withCommits(): SupervisedMemory {
  const supervised = SupervisedMemory.create(0);
  supervised.namespaceOpened("n", 1);
  supervised.committed(OLD, 10);
  supervised.committed(NEW, 12);
  supervised.committed(CLOSED, 13);
  supervised.committed(CLOSED, 0);
  supervised.writeLost(FENCED, true);
  return supervised;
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
  const supervised = withCommits();
  supervised.committed(FENCED, 9);
  supervised.writeLost(NEW, false);
  expect(supervised.writesLost).toEqual(new Set([FENCED]));
  expect(supervised.tailLost("other", 0)).toBe(0);
  expect(supervised.tailLost("n", 10)).toBe(1);
  expect(supervised.writesLost).toEqual(new Set([FENCED, NEW]));
});
