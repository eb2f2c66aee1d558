/** One stream over kiseki's other paths: without TLS, and to an object store. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { coldMounts } from "../harness/machine.ts";
import { rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onFile, shell } from "../harness/workload.ts";
import { kisekiOnS3, kisekiSubject, STORE_LATENCY_MS } from "../subjects/kiseki.ts";

const STREAM_MIB = 128;
const OPERATIONS = { "stream-write": "write", "stream-read-cold": "stream", "stream-read-direct": "direct" } as const;

const stream: Scenario = {
  rows: rowsOf("MiB/s", ...Object.keys(OPERATIONS)),
  rounds: 6,
  async round(round) {
    for (const [row, operation] of Object.entries(OPERATIONS)) {
      if (operation !== "write") await coldMounts(round);
      await round.inTurn(async ({ filesystem, number, scaled, record }) => {
        const mib = scaled(STREAM_MIB);
        record(row, mib / (await onFile(operation, { path: join(filesystem.path, "stream"), seed: number, bytes: mib * MIB })));
      }, STREAM_MIB * MIB);
    }
    await round.together(({ filesystem }) => shell('rm "$1"/stream', filesystem.path));
  },
};

export const STREAMS: Table = {
  name: "streams",
  subjects: [
    kisekiSubject("TLS"),
    kisekiSubject("tcp-direct", { serve: ["--transports", "tcp-direct"], mount: ["transport=tcp-direct"] }),
    kisekiOnS3("S3", 0),
    kisekiOnS3("distant S3", STORE_LATENCY_MS),
  ],
  hasOnlyRatios: true,
  scenarios: [stream],
};
