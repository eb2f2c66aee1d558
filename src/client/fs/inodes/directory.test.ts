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
