import { expect, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { EntryWriter } from "#node/metadata/journal/journal-entry.ts";
import { newMark } from "#node/metadata/tables/journal-mark.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { ShardLog } from "./shard-log.ts";
import type { TenantLog } from "./tenant-log.ts";

test("an owner's entry that does not follow the log's last one is reported", () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const log = new ShardLog("t", "n", newMark(), () => undefined);
  log.own({ ended: false, position: 0, pushEntry: () => undefined } as unknown as TenantLog);
  for (const seq of [5, 6, 6]) {
    const entries = new EntryWriter(log.mark);
    entries.add({ session: new Uint8Array(16), delta: makeDelta(seq), seq, previousSeq: seq - 1, syncedSeq: 0, timeMs: 1 });
    log.append(entries, seq);
  }
  expect(lines).toMatchObject([{ invariant: "ownership", lastSeq: 6, logSeq: 6 }]);
  logViolationsTo(() => undefined);
});
