/** The cost of POSIX order for one file with many writers behind a slow network, compared with close-to-open consistency. */
import { join } from "node:path";
import { Dialog } from "#test/support/harness.ts";
import { clientsOf, type Filesystem, rowsOf, type Scenario, type Table, wholeTurns } from "../harness/scenario.ts";
import { kisekiSubject } from "../subjects/kiseki.ts";

/** So long that round trips decide the time, although all mounts share this machine's CPUs. */
const ROUND_TRIP_MS = 40;
const ROUNDS = 3;

interface Job {
  readonly pattern: "strided" | "random" | "append";
  readonly mounts: number;
  readonly ranksPerMount: number;
  readonly writesPerRank: number;
  readonly writeBytes: number;
}

const JOBS: readonly Job[] = [
  { pattern: "strided", mounts: 16, ranksPerMount: 4, writesPerRank: 12, writeBytes: 4_700 },
  { pattern: "random", mounts: 16, ranksPerMount: 1, writesPerRank: 20, writeBytes: 4_096 },
  { pattern: "append", mounts: 4, ranksPerMount: 1, writesPerRank: 20, writeBytes: 100 },
];

function scenarioOf({ pattern, mounts, ranksPerMount, writesPerRank, writeBytes }: Job): Scenario {
  const [time, traffic] = [`sharing-${pattern}-time`, `sharing-${pattern}-traffic`];
  const clients = new Map<Filesystem, Filesystem[]>();
  return {
    rows: [...rowsOf("ms", time), ...rowsOf("bytes/write", traffic)],
    prepare: (round) =>
      round.together(async ({ filesystem, scaled }) => {
        clients.set(filesystem, await clientsOf(filesystem, Math.max(2, scaled(mounts))));
      }),
    ...wholeTurns(ROUNDS, async ({ filesystem, number, record }) => {
      const { relay } = filesystem;
      if (relay === undefined) throw new Error(`${filesystem.path}: this filesystem has no relay`);
      const paths = (clients.get(filesystem) ?? []).flatMap(({ path }) =>
        new Array<string>(ranksPerMount).fill(join(path, `round${number}`)),
      );
      relay.roundTripMs = ROUND_TRIP_MS;
      const ranks = new Dialog("python3", [
        join(import.meta.dir, "shared_writes.py"),
        pattern,
        `${writeBytes}`,
        `${writesPerRank}`,
        ...paths,
      ]);
      await ranks.line();
      const bytesBefore = relay.carriedBytes;
      ranks.say("start");
      const seconds = Number(await ranks.line());
      const bytes = relay.carriedBytes - bytesBefore;
      relay.roundTripMs = 0;
      const failure = await ranks.end();
      if (failure !== "") throw new Error(failure);
      record(time, 1_000 * seconds);
      record(traffic, bytes / (paths.length * writesPerRank));
    }),
  };
}

/** Chunk servers would bypass the relay. */
const DISTANT = { hasRelay: true, serve: ["--chunk-servers", "0"] };

export const SHARING: Table = {
  name: "sharing",
  subjects: [kisekiSubject("consistency=cto", { ...DISTANT, mount: ["consistency=cto"] }), kisekiSubject("kiseki", DISTANT)],
  hasVariantFigures: true,
  scenarios: JOBS.map(scenarioOf),
};
