import { expect, test } from "bun:test";
import { Directory } from "./directory.ts";

const ENTRY = { number: 7, fileId: "", type: 0, version: 1, cookie: 3 };
const countersWith = (bumps: number) => ({ links: 0, entries: 1, mtimeSec: 0, mtimeNsec: 0, bumps });

test("[OUTAGE-1] an expired listing stops proving absence once another mount is known to have changed the directory", () => {
  const directory = new Directory({ entries: 0 });
  directory.learn("old", ENTRY, directory.changes);
  directory.markComplete(1);
  directory.expire();
  directory.ownChange(countersWith(2));
  expect(directory.findExpired("new")?.number).toBe(0);
  expect(directory.expiredEntries).toEqual(new Map([["old", ENTRY]]));

  directory.seen(countersWith(3));
  expect(directory.findExpired("new")).toBeUndefined();
  expect(directory.expiredEntries).toBeNull();
  expect(directory.findExpired("old")).toEqual(ENTRY);
});

const REFUTATIONS = {
  "a refused change": (directory, name) => directory.forgetName(name),
  "a lookup that raced with a change": (directory, name, entry) => directory.learn(name, entry, directory.changes - 1),
  "a response that is not cached": (directory, name, entry) => directory.seenEntry(name, entry),
};

for (const isComplete of [false, true])
  test.each(Object.keys(REFUTATIONS))(`[OUTAGE-1] %s invalidates the name in an expired ${isComplete ? "listing" : "cache"}`, (kind) => {
    const memory = { entries: 0 };
    const directory = new Directory(memory);
    for (const name of ["unchanged", "deleted"]) directory.learn(name, ENTRY, directory.changes);
    directory.learn("created", null, directory.changes);
    if (isComplete) directory.markComplete(1);
    directory.expire();
    directory.seenEntry("unchanged", ENTRY);
    expect(directory.findExpired("created")?.number).toBe(0);

    REFUTATIONS[kind](directory, "created", ENTRY);
    REFUTATIONS[kind](directory, "deleted", null);
    expect(["unchanged", "created", "deleted"].map((name) => directory.findExpired(name))).toEqual([ENTRY, undefined, undefined]);
    expect(directory.expiredEntries).toBeNull();
    expect(memory.entries).toBe(1);
  });
