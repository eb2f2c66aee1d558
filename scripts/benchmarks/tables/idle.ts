/** What a mount and its supervisor cost while nothing uses them, and how long the first request then takes. */
import { statfsSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { supervisorProcesses } from "#test/support/mount/mount-processes.ts";
import { type Filesystem, rowsOf, type Scenario, type Table, wholeTurns } from "../harness/scenario.ts";
import { onFile } from "../harness/workload.ts";
import { livingThreadsMicroseconds } from "../scaling/cpu-time.ts";
import { KISEKI_DEFAULT } from "../subjects/kiseki.ts";

/** Bun collects garbage every second until a heap has been unchanged for 30 s. */
const SETTLE_MS = 40_000;
const MEASURE_MS = 20_000;
const ROUNDS = 3;
/** Longer than the request loop stays awake. */
const PAUSE_MS = 3_000;
const FIRST_REQUESTS = 7;
/** Enough to start the workers. */
const FILE_BYTES = 16 * MIB;

async function firstRequestMicroseconds({ path }: Filesystem): Promise<number> {
  const times: number[] = [];
  while (times.length < FIRST_REQUESTS) {
    await Bun.sleep(PAUSE_MS);
    const start = performance.now();
    // The kernel never caches it.
    statfsSync(path);
    times.push((performance.now() - start) * 1_000);
  }
  return times.sort((a, b) => a - b)[Math.floor(FIRST_REQUESTS / 2)] as number;
}

const idle: Scenario = {
  rows: [...rowsOf("us/s", "idle-mount", "idle-supervisor"), ...rowsOf("us", "idle-first-statfs")],
  ...wholeTurns(ROUNDS, async ({ filesystem, number, record }) => {
    await onFile("write", { path: join(filesystem.path, `used-${number}`), seed: number, bytes: FILE_BYTES });
    const [mount, [supervisor]] = [await filesystem.pid?.(), supervisorProcesses(filesystem.path)];
    if (mount === undefined || supervisor === undefined) throw new Error("only kiseki's CPU time can be measured");
    await Bun.sleep(SETTLE_MS);
    const before = { mount: livingThreadsMicroseconds(mount), supervisor: livingThreadsMicroseconds(supervisor) };
    await Bun.sleep(MEASURE_MS);
    record("idle-mount", (livingThreadsMicroseconds(mount) - before.mount) / (MEASURE_MS / 1_000));
    record("idle-supervisor", (livingThreadsMicroseconds(supervisor) - before.supervisor) / (MEASURE_MS / 1_000));
    record("idle-first-statfs", await firstRequestMicroseconds(filesystem));
  }),
};

export const IDLE: Table = { name: "idle", subjects: [KISEKI_DEFAULT], scenarios: [idle] };
