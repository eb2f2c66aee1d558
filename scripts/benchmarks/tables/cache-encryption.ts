/** The gain of a plaintext pool, and of passthrough, compared with the default of an encrypted pool. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { emptyPageCache } from "../harness/machine.ts";
import { type Contender, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { type LargeFile, onFile, secondsOf } from "../harness/workload.ts";
import { livingThreadsMicroseconds } from "../scaling/cpu-time.ts";
import { kisekiSubject } from "../subjects/kiseki.ts";
import { createSample, inParts, PICTURES, type Sample, TEXTS } from "./epochs.ts";

const ENCRYPTED = kisekiSubject("encrypted", { hasGrant: true });
const PLAINTEXT = kisekiSubject("plaintext", { hasGrant: true, mount: ["cache_encryption=off", "nopassthrough"] });
const PASSTHROUGH = kisekiSubject("passthrough", { hasGrant: true, mount: ["cache_encryption=off"] });
const STREAM_MIB = 128;

/** Returns the result of `work`, and the CPU time that the mount process has taken meanwhile. */
async function withMicroseconds<T>({ filesystem }: Contender, work: () => Promise<T>): Promise<[T, number]> {
  const pid = await filesystem.pid?.();
  if (pid === undefined) throw new Error("only kiseki's CPU time can be measured");
  const before = livingThreadsMicroseconds(pid);
  return [await work(), livingThreadsMicroseconds(pid) - before];
}

function epoch(sample: Sample): Scenario {
  const row = `pool-epoch-${sample.name}`;
  return {
    rows: [...rowsOf("files/s", row), ...rowsOf("us/file", `${row}-cpu`)],
    subjects: [ENCRYPTED, PLAINTEXT],
    rounds: 3,
    prepare: (round) => createSample(round, sample),
    async round(round) {
      await round.together(async ({ filesystem }) => {
        await filesystem.remount({ snapshot: true, cacheOnDisk: true });
        await filesystem.stage?.(sample.name);
      });
      await inParts(round, sample, async (contender, read) => {
        const [{ files, seconds }, microseconds] = await withMicroseconds(contender, read);
        contender.record(row, files / seconds);
        contender.record(`${row}-cpu`, microseconds / files);
      });
    },
  };
}

function fileOf({ filesystem, scaled }: Contender): LargeFile {
  return { path: join(filesystem.path, "stream"), seed: 0, bytes: scaled(STREAM_MIB) * MIB };
}

const stream: Scenario = {
  rows: [...rowsOf("MiB/s", "pool-staging", "pool-stream"), ...rowsOf("us/MiB", "pool-stream-cpu")],
  rounds: 12,
  prepare: (round) => round.together((contender) => onFile("write", fileOf(contender))),
  async round(round) {
    await round.together(({ filesystem }) => filesystem.remount({ cacheOnDisk: true }));
    await round.inTurn(async ({ filesystem, scaled, record }) => {
      record("pool-staging", scaled(STREAM_MIB) / (await secondsOf(async () => await filesystem.stage?.("stream"))));
    }, STREAM_MIB * MIB);
    await emptyPageCache();
    await round.inTurn(async (contender) => {
      const { scaled, record } = contender;
      const [seconds, microseconds] = await withMicroseconds(contender, () => onFile("stream", fileOf(contender)));
      record("pool-stream", scaled(STREAM_MIB) / seconds);
      record("pool-stream-cpu", microseconds / scaled(STREAM_MIB));
    }, STREAM_MIB * MIB);
  },
};

export const CACHE_ENCRYPTION: Table = {
  name: "cache-encryption",
  subjects: [ENCRYPTED, PLAINTEXT, PASSTHROUGH],
  hasOnlyRatios: true,
  scenarios: [epoch(TEXTS), epoch(PICTURES), stream],
};
