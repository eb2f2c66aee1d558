/**
 * Runs a table. A shared machine's speed drifts within seconds, so all subjects stay mounted and take many short turns at each row. The
 * values of one turn are then comparable.
 */
import { cleanUp, KISEKI } from "#test/support/harness.ts";
import { flush, settle } from "./machine.ts";
import type { Measured, RowResult, Samples } from "./results.ts";
import type { Contender, Round, Scenario, Subject, Table } from "./scenario.ts";
import { touchMemory } from "./workload.ts";

export interface Plan {
  /** The number of rounds of every scenario, or null for each scenario's own. */
  readonly rounds: number | null;
  /** A factor for the size of all data. */
  readonly size: number;
  readonly hasPeers: boolean;
  /** The paths of other binaries of kiseki, by their labels. Every subject of kiseki runs with each of them too. */
  readonly against: Readonly<Record<string, string>>;
}

/** The order of the contenders in a turn. Each gets every place equally often, and precedes each other one in half of the turns. */
export function inOrder<T>(contenders: readonly T[], turn: number): readonly T[] {
  const first = Math.floor(turn / 2) % contenders.length;
  const rotated = [...contenders.slice(first), ...contenders.slice(0, first)];
  return turn % 2 === 0 ? rotated : rotated.toReversed();
}

/** The turn of a round's nth timed step. Each pair of rounds has opposite orders in every step, and so has each pair of steps in a round. */
export function turnOf(round: number, step: number): number {
  return 2 * (Math.floor(round / 2) + Math.floor(step / 2)) + ((round + step) % 2);
}

/** Unlike Promise.all(), it waits for all steps after a failure, so that cleanUp() does not end the filesystems under those that still run. */
async function allEnded<T>(steps: readonly Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(steps);
  return await Promise.all(steps);
}

function roundOf(contenders: readonly Contender[], number: number): Round {
  const all = contenders.map((contender) => ({ ...contender, number }));
  let steps = 0;
  return {
    number,
    together: async (step) => void (await allEnded(all.map(step))),
    async inTurn(step, bytes = 0) {
      for (const contender of inOrder(all, turnOf(number, steps++))) {
        await settle();
        // The data is cached once by a server or the local disk, and once by the mount.
        if (bytes > 0) await touchMemory(2 * contender.scaled(bytes));
        await step(contender);
        await flush(contender.filesystem);
      }
    },
  };
}

async function runScenario(scenario: Scenario, subjects: readonly Subject[], plan: Plan): Promise<RowResult[]> {
  const results: RowResult[] = scenario.rows.map((row) => ({ ...row, values: {}, against: {} }));
  const scaled = (count: number): number => Math.ceil(count * plan.size);
  const start = async (subject: Subject, binary: string, other: string | null): Promise<Contender> => {
    const record = (name: string, value: number): void => {
      const result = results.find((row) => row.name === name);
      if (result === undefined) throw new Error(`${name} is not a row of its scenario`);
      const samples: Samples = other === null ? result.values : (result.against[other] ?? {});
      samples[subject.name] = [...(samples[subject.name] ?? []), value];
      if (other !== null) result.against[other] = samples;
      console.error(`${name}, ${subject.name}${other === null ? "" : ` (${other})`}: ${value.toFixed(1)} ${result.unit}`);
    };
    return { subject: subject.name, filesystem: await subject.start(binary), scaled, record, number: 0 };
  };
  // The servers of the peers spend much of their start waiting, so all start at once.
  const contenders = await allEnded(
    subjects.flatMap((subject) => [
      ...(subject.isKiseki || plan.hasPeers ? [start(subject, KISEKI, null)] : []),
      ...(subject.isKiseki ? Object.entries(plan.against).map(([other, binary]) => start(subject, binary, other)) : []),
    ]),
  );
  await scenario.prepare?.(roundOf(contenders, 0));
  for (let number = 0; number < (plan.rounds ?? scenario.rounds); number++) await scenario.round(roundOf(contenders, number));
  return results;
}

/** Each scenario gets new filesystems, so that its result does not depend on those before it. */
export async function runTable(table: Table, plan: Plan): Promise<Measured> {
  const { name, subjects, scenarios, hasOnlyRatios = false, hasVariantFigures = false } = table;
  const rows: RowResult[] = [];
  for (const scenario of scenarios) rows.push(...(await runScenario(scenario, scenario.subjects ?? subjects, plan).finally(cleanUp)));
  const ran = subjects.filter((subject) => rows.some(({ values }) => subject.name in values));
  const [base = "", ...variants] = ran.filter(({ isKiseki }) => isKiseki).map((subject) => subject.name);
  const peers = ran.filter(({ isKiseki }) => !isKiseki).map((subject) => subject.name);
  return { name, base, peers, variants, hasOnlyRatios, hasVariantFigures, rows };
}
