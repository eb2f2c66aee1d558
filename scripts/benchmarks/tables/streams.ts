/** One stream over kiseki's other paths: without TLS, and to an object store. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { emptyPageCache } from "../harness/machine.ts";
import { rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onFile, shell } from "../harness/workload.ts";
import { kisekiOnS3, kisekiSubject, STORE_LATENCY_MS } from "../subjects/kiseki.ts";

const STREAM_MIB = 256;

const stream: Scenario = {
  rows: rowsOf("MiB/s", "stream-write", "stream-read-cold", "stream-read-direct"),
  async round({ filesystem, number, scaled, record }) {
    const mib = scaled(STREAM_MIB);
    const file = { path: join(filesystem.path, "stream"), seed: number, bytes: mib * MIB };
    for (const [row, operation] of [
      ["stream-write", "write"],
      ["stream-read-cold", "stream"],
      ["stream-read-direct", "direct"],
    ] as const) {
      await emptyPageCache(file.bytes);
      record(row, mib / (await onFile(operation, file)));
      await filesystem.remount();
    }
    await shell('rm "$1"', file.path);
  },
};

export const LATE_S3 = kisekiOnS3(`S3, ${STORE_LATENCY_MS} ms late`, STORE_LATENCY_MS);

export const STREAMS: Table = {
  name: "streams",
  subjects: [
    kisekiSubject("TLS"),
    kisekiSubject("tcp-direct", { serve: ["--transports", "tcp-direct"], mount: ["transport=tcp-direct"] }),
    kisekiOnS3("S3", 0),
    LATE_S3,
  ],
  scenarios: [stream],
};
