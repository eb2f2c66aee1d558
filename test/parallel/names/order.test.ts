/** Handmade histories that the checker must reject, and similar ones that it must accept. */
import { describe, expect, test } from "bun:test";
import type { Call, History, Kind, Place } from "./history.ts";
import { checkOrder } from "./order.ts";

/** Their modes are 1 to 5. */
const TREE = ["p/", "q/", "p/r/", "p/x", "p/y"];

function place(word: string): Place {
  const [, descriptor, path] = /^(?:<(.*)>)?(.*)$/.exec(word);
  return { descriptor, path };
}

/** A line has the times, the call, and a result: `ok`, an error, a listing, or attributes that differ from those of a new file. */
function parse(line: string, process: number): Call {
  const [, begin, end, kind, words, result] = /^(\d+)-(\d+) (\w+) (.*) -> (.*)$/.exec(line);
  const [at, second = "", third] = words.split(" ");
  const argument = /^\d+$/.test(second) ? { value: Number(second) } : second && { to: place(second) };
  const call = { beginMs: Number(begin), endMs: Number(end), process, mount: 0, kind: kind as Kind, at: place(at), ...argument };
  const isDisturbed = third === "disturbed" || second === "disturbed";
  if (result === "ok") return { ...call, isDisturbed };
  if (result.startsWith("E")) return { ...call, isDisturbed, error: result };
  if (result.startsWith("[")) return { ...call, isDisturbed, names: result.match(/[\w/]+/g) ?? [] };
  const seen = Object.fromEntries(Array.from(result.matchAll(/(\w+)=(\d+)/g), ([, field, value]) => [field, Number(value)]));
  return { ...call, isDisturbed, attributes: { isDirectory: result.startsWith("directory"), links: 1, mtime: 0, ...seen } };
}

const historyOf = (lines: readonly string[], hasTrash = false): History => ({ tree: TREE, calls: lines.map(parse), hasTrash });

const REJECTED: Record<string, string[]> = {
  "a stale negative name": ["1-2 mknod p/z 9 -> ok", "3-4 stat p/z -> ENOENT"],
  "a stale positive name": ["1-2 unlink p/x -> ok", "3-4 open p/x -> mode=4 links=0"],
  "a name of a replaced inode": ["1-2 rename p/x p/y -> ok", "3-4 stat p/y -> mode=5 links=0"],
  "a walk through a directory's old name": ["1-2 rename p q/p -> ok", "3-4 unlink p/x -> ok"],
  "a stale mode": ["1-2 chmod p/x 9 -> ok", "3-4 stat p/x -> mode=4"],
  "a stale mode through another link": ["1-2 link p/x q/x -> ok", "3-4 chmod q/x 9 -> ok", "5-6 stat p/x -> mode=4 links=2"],
  "a stale time": ["1-2 utimens <q> 7 -> ok", "3-4 stat q -> directory mode=2 links=2"],
  "a time that a create has replaced": ["1-2 utimens q 7 -> ok", "3-4 mknod q/z 9 -> ok", "5-6 stat q -> directory mode=2 links=2 mtime=7"],
  "a stale link count": ["1-2 rmdir p/r -> ok", "3-4 stat <p> -> directory mode=1 links=3"],
  "a listing that lacks a new name": ["1-2 mkdir q/z 9 -> ok", "3-4 list q -> []"],
  "a listing with a removed name": ["1-2 unlink p/x -> ok", "3-4 list <p> -> [r/ x y]"],
  "a listing with a name twice": ["1-2 list p -> [r/ x x y]"],
  "a listing with an unknown name": ["1-2 list q -> [stray]"],
  "a name before its creation": ["1-2 stat p/z -> mode=9", "3-4 mknod p/z 9 -> ok"],
  "two winners of one rename": ["1-4 rename p/x q/x -> ok", "2-3 rename p/x q/x -> ok"],
  "no winner of a rename": ["1-4 rename p/x q/x -> ENOENT", "2-3 rename p/x q/x -> ENOENT"],
  "two winners of one name": ["1-4 excl q/z 8 -> ok", "2-3 mkdir q/z 9 -> ok"],
  "two inodes for one name": ["1-4 create q/z 8 -> mode=8", "2-3 create q/z 9 -> mode=9"],
  "two winners of one unlink": ["1-4 unlink p/x -> ok", "2-3 unlink <p>x -> ok"],
  "a replacement despite RENAME_NOREPLACE": ["1-4 noreplace p/x q/z -> ok", "2-3 noreplace p/y q/z -> ok"],
  "a gap in a replacement": ["1-4 rename p/x p/y -> ok", "2-3 stat p/y -> ENOENT"],
  "half an exchange": ["1-2 exchange p/x p/y -> ok", "3-4 stat p/x -> mode=4"],
  "a cycle of directories": ["1-4 rename p <q>p -> ok", "2-3 rename q <p/r>q -> ok"],
  "a create in a removed directory": ["1-4 rmdir q -> ok", "2-3 mknod <q>z 9 -> ok"],
  "a link to a deleted file": ["1-2 unlink p/x -> ok", "3-4 link p/x q/x -> ok"],
  "two final modes": ["1-2 chmod p/x 8 -> ok", "1-2 chmod p/x 9 -> ok", "3-4 stat p/x -> mode=8", "5-6 stat p/x -> mode=9"],
  "a mode that a returned change has replaced": ["1-9 chmod p/x 8 -> ok", "2-3 chmod p/x 9 -> ok", "4-5 stat p/x -> mode=4"],
  "a failed call with an effect": ["1-2 unlink p/x -> ENOENT", "3-4 stat p/x -> ENOENT"],
  "ENOTEMPTY for an empty directory": ["1-2 rmdir q -> ENOTEMPTY"],
  "EINVAL for a directory that has moved out": ["1-2 rename p/r q/r -> ok", "3-4 rename p <p/r>p -> EINVAL"],
  ESTALE: ["1-4 unlink p/x -> ok", "2-3 stat p/x -> ESTALE"],
  EIO: ["1-4 rmdir q -> ok", "2-3 mkdir q/z 9 -> EIO"],
  "a call that a disturbed mount has executed twice": ["1-2 mknod q/z 9 disturbed -> EEXIST", "3-4 stat q/z -> mode=9"],
};

const ACCEPTED: Record<string, string[]> = {
  "a negative name while the create runs": ["1-4 mknod p/z 9 -> ok", "3-5 stat p/z -> ENOENT"],
  "a new and then an old mode while the change runs": ["1-9 chmod p/x 9 -> ok", "2-3 stat p/x -> mode=9", "4-5 stat p/x -> mode=4"],
  "a file that is deleted between its lookup and its attributes": ["1-4 stat p/x -> mode=4 links=0", "2-3 unlink p/x -> ok"],
  "a walk to a path that never existed": ["1-9 stat p/z -> mode=9", "2-3 rename p s -> ok", "4-5 mknod s/z 9 -> ok"],
  "a change in a directory that moves during the walk": ["1-9 unlink p/z -> ok", "2-3 rename p s -> ok", "4-5 mknod s/z 9 -> ok"],
  "a listing with both names of a renamed file": ["1-4 list p -> [r/ x y z]", "2-3 rename p/x p/z -> ok"],
  "a listing with neither name of a renamed file": ["1-4 list p -> [r/ y]", "2-3 rename p/x p/z -> ok"],
  "one winner of a rename": ["1-4 rename p/x q/x -> ok", "2-3 rename p/x q/x -> ENOENT"],
  "two renames between hard links": ["1-2 link p/x q/x -> ok", "3-6 rename p/x q/x -> ok", "4-5 rename p/x q/x -> ok"],
  "two opens of one new file": ["1-4 create q/z 8 -> mode=9", "2-3 create q/z 9 -> mode=9"],
  "changes in another order than their ends": ["1-3 chmod p/x 8 -> ok", "2-4 chmod p/x 9 -> ok", "5-6 stat p/x -> mode=8"],
  "a descriptor that follows its directory": ["1-2 exchange p q -> ok", "3-4 list <p> -> [r/ x y]", "5-6 list p -> []"],
  "a removed directory": ["1-2 rmdir q -> ok", "3-4 list <q> -> []", "5-6 mkdir <q>z 9 -> ENOENT", "7-8 chmod <q> 8 -> ok"],
  "a refused cycle": ["1-4 rename p <q>p -> ok", "2-3 rename q <p/r>q -> EINVAL"],
  "a stale name on a disturbed mount": ["1-2 mknod p/z 9 -> ok", "3-4 stat p/z disturbed -> ENOENT"],
};

describe("the checker of names", () => {
  test.each(Object.keys(REJECTED))("rejects %s", (title) => {
    expect(checkOrder(historyOf(REJECTED[title])).is).toBe("violation");
  });

  test.each(Object.keys(ACCEPTED))("accepts %s", (title) => {
    expect(checkOrder(historyOf(ACCEPTED[title]))).toEqual({ is: "ordered" });
  });

  test("accepts a chmod without effect on a removed directory only with the trash", () => {
    const lines = ["1-2 rmdir q -> ok", "3-4 chmod <q> 9 -> ok", "5-6 stat <q> -> directory mode=2 links=0"];
    expect([true, false].map((hasTrash) => checkOrder(historyOf(lines, hasTrash)).is)).toEqual(["ordered", "violation"]);
  });

  test("accepts a second link of a file only with the trash, and only while a rename runs", () => {
    const during = ["1-4 rename p/x p/y -> ok", "2-3 stat p/y -> mode=5 links=2"];
    const after = ["1-2 rename p/x p/y -> ok", "3-4 stat p/y -> mode=4 links=2"];
    const histories = [historyOf(during, true), historyOf(during), historyOf(after, true)];
    expect(histories.map((history) => checkOrder(history).is)).toEqual(["ordered", "violation", "violation"]);
  });

  test.each([
    ["ESTALE for a rename of it", "3-4 rename q/r p/z -> ESTALE", "ordered"],
    ["ESTALE for a call that is alone", "3-4 stat q/r -> ESTALE", "violation"],
    ["ESTALE for another name", "3-4 rename p/x q/x -> ESTALE", "violation"],
    ["EINVAL by its descriptor", "3-4 rename p <p/r>p -> EINVAL", "ordered"],
    ["EINVAL by its path", "3-4 rename p q/r/p -> EINVAL", "violation"],
  ])("judges by DIFF-12 after another mount has moved a directory: %s", (_title, line, verdict) => {
    const [move, call] = ["1-2 rename p/r q/r -> ok", line].map(parse);
    const judge = (mount: number, allowsOldPlaces: boolean) =>
      checkOrder({ tree: TREE, calls: [{ ...move, mount }, call], allowsOldPlaces }).is;
    expect([judge(1, true), judge(0, true), judge(1, false)]).toEqual([verdict, "violation", "violation"]);
  });

  test("accepts EINVAL for a directory that this mount's rename has carried along, but only if that has raced with the move", () => {
    const verdicts = ["2-4", "5-6"].map((times) => {
      const lines = [
        "1-3 exchange p/r p/y -> ok",
        "1-3 rename p/y y -> ok",
        `${times} rename p/r q/z -> ok`,
        "7-8 rename q <p/r>z -> EINVAL",
      ];
      const calls = lines.map(parse).map((call, index) => ({ ...call, mount: index < 2 ? 1 : 0 }));
      return checkOrder({ tree: TREE, calls, allowsOldPlaces: true }).is;
    });
    expect(verdicts).toEqual(["ordered", "violation"]);
  });

  test("accepts ESTALE for a directory that this mount has moved, but only if another mount gave it that name during the move", () => {
    const verdicts = ["2-4", "4-5"].map((times) => {
      const lines = ["1-3 rename p/r p/z -> ok", `${times} rename p/z q/z -> ok`, "6-7 rename q/z q/w -> ESTALE"];
      const calls = lines.map(parse).map((call, index) => ({ ...call, mount: index === 0 ? 1 : 0 }));
      return checkOrder({ tree: TREE, calls, allowsOldPlaces: true }).is;
    });
    expect(verdicts).toEqual(["ordered", "violation"]);
  });

  test("such a race excuses no other directory that this mount has moved", () => {
    const race = ["1-3 rename p/y p/z -> ok", "2-4 rename p/z q/y -> ok"];
    const verdicts = ["ok", "ESTALE"].map((result) => {
      const lines = [...race, "5-6 rename p/r q/z -> ok", `7-8 rename q/z q/w -> ${result}`];
      const calls = lines.map(parse).map((call, index) => ({ ...call, mount: index === 0 ? 1 : 0 }));
      return checkOrder({ tree: TREE, calls, allowsOldPlaces: true }).is;
    });
    expect(verdicts).toEqual(["ordered", "violation"]);
  });

  test("[SHARE-17, CRASH-2] accepts ESTALE for a descriptor only if its directory is removed, and its mount has restarted", () => {
    const lines = ["1-2 rmdir q -> ok", "3-4 list <q> -> ESTALE"];
    const judge = (some: string[], restarted: number) => checkOrder({ ...historyOf(some), restarted }).is;
    expect([judge(lines, 0), judge(lines, 1), judge(lines.slice(1), 0)]).toEqual(["ordered", "violation", "violation"]);
  });

  test("reports the violation without the reads that play no part", () => {
    const lines = ["1-2 mknod p/z 9 -> ok", "1-2 list q -> []", "3-4 stat p/z -> ENOENT", "5-6 unlink p/z -> ok"];
    expect(
      checkOrder(historyOf(lines))
        .report.split(/\n/)
        .map((line) => line.replaceAll(/ +/g, " ")),
    ).toEqual([
      "no order explains 3.00..4.00 ms a2 stat p/z -> ENOENT",
      "initial modes: p/=01",
      " 1.00..2.00 ms a0 mknod p/z 011 -> ok",
      "! 3.00..4.00 ms a2 stat p/z -> ENOENT",
    ]);
  });
});

test("[TRASH-10] the checker accepts a link in the trash only after a link that has raced with another mount's removal", () => {
  const verdicts = ["2-3", "5-6"].map((times) => {
    const history = historyOf(["1-4 link p/x q/x -> ok", `${times} unlink p/x -> ok`, "7-8 stat q/x -> mode=4 links=2"], true);
    return checkOrder({ ...history, calls: history.calls.map((call, mount) => ({ ...call, mount })) }).is;
  });
  expect(verdicts).toEqual(["ordered", "violation"]);
});

test.each([
  { hasTrash: true, mounts: 2, unlinkMs: "3-4", is: "ordered" },
  { hasTrash: false, mounts: 2, unlinkMs: "3-4", is: "violation" },
  { hasTrash: true, mounts: 1, unlinkMs: "3-4", is: "violation" },
  { hasTrash: true, mounts: 2, unlinkMs: "0-1", is: "violation" },
])("[TRASH-10] only another mount's concurrent deletion into the trash leaves a file to link: %j", ({ hasTrash, mounts, unlinkMs, is }) => {
  const history = historyOf(["2-5 link p/x p/x -> ok", `${unlinkMs} unlink p/x -> ok`], hasTrash);
  expect(checkOrder({ ...history, calls: history.calls.map((call, index) => ({ ...call, mount: index % mounts })) }).is).toBe(is);
});

test.each([
  [
    "a stat that misses a change of a directory that is being removed",
    ["1-9 rmdir q -> ok", "2-3 chmod <q> 9 -> ok", "4-5 stat <q> -> directory mode=2 links=2"],
  ],
  [
    "a change of the directory that is replacing another",
    ["1-4 rename p/r q -> ok", "3-6 chmod q 9 -> ok", "7-8 stat q -> directory mode=9 links=2"],
  ],
  [
    "a change of a directory that is being created",
    ["1-4 mkdir z 8 -> ok", "2-5 chmod z 9 -> ok", "6-7 stat z -> directory mode=9 links=2"],
  ],
])("on several mounts, the checker accepts %s", (_what, lines) => {
  const history = historyOf(lines);
  expect(checkOrder({ ...history, calls: history.calls.map((call, mount) => ({ ...call, mount })) }).is).toBe("ordered");
});
