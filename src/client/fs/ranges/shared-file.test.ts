import { expect, mock, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import { RangePermit, SharedFile } from "./shared-file.ts";

test("the release of ranges that a write needs is reported, and does not take place", async () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const [dirty, permitted] = [true, false].map((needsFlush) => new SharedFile({ number: 5, needsFlush } as Inode));
  permitted.addPermit(new RangePermit(), WHOLE_FILE);
  const step = mock(async () => {});
  for (const file of [dirty, permitted]) await file.release(step);
  expect(step).not.toHaveBeenCalled();
  expect(lines).toMatchObject([true, false].map((needsFlush) => ({ invariant: "held ranges", needsFlush })));
  logViolationsTo(() => undefined);
});
