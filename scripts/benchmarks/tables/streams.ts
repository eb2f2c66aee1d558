/** One stream over kiseki's other paths: without TLS, and to an object store. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onFile, shell } from "../harness/workload.ts";
import { kisekiOnS3, kisekiSubject, STORE_LATENCY_MS } from "../subjects/kiseki.ts";
import { coldReads } from "./large-file.ts";

const WRITE_MIB = 128;
const ROUNDS = 6;
const READS = { "stream-read-cold": "stream", "stream-read-direct": "direct" } as const;

const writes: Scenario = {
  rows: rowsOf("MiB/s", "stream-write"),
  rounds: ROUNDS,
  async round(round) {
    await round.inTurn(async ({ filesystem, number, scaled, record }) => {
      const mib = scaled(WRITE_MIB);
      record("stream-write", mib / (await onFile("write", { path: join(filesystem.path, "stream"), seed: number, bytes: mib * MIB })));
    }, WRITE_MIB * MIB);
    await round.together(async ({ filesystem }) => {
      await shell('rm "$1"/stream', filesystem.path);
      await filesystem.remount();
    });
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
  scenarios: [writes, coldReads(ROUNDS, READS)],
};
