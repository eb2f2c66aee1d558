/** Runs a table in paired rounds: every subject once in each, in alternating order, so that the machine's load affects them equally. */
import { cleanUp, KISEKI } from "#test/support/harness.ts";
import type { Measured, RowResult } from "./results.ts";
import type { Round, Scenario, Subject, Table } from "./scenario.ts";

export interface Plan {
  readonly rounds: number;
  /** A factor for the size of all data. */
  readonly size: number;
  readonly hasPeers: boolean;
  /** Another binary of kiseki, to run every subject of kiseki with too. */
  readonly against: string | null;
}

/** In which order the contenders run in a round. */
export function alternating<T>(contenders: readonly T[], round: number): readonly T[] {
  return round % 2 === 0 ? contenders : contenders.toReversed();
}

async function runScenario(scenario: Scenario, subjects: readonly Subject[], plan: Plan): Promise<RowResult[]> {
  const results: RowResult[] = scenario.rows.map((row) => ({ ...row, values: {}, against: {} }));
  const contenders: Omit<Round, "number">[] = [];
  const add = async (subject: Subject, binary: string, side: "values" | "against"): Promise<void> => {
    const record = (name: string, value: number): void => {
      const result = results.find((row) => row.name === name);
      if (result === undefined) throw new Error(`${name} is not a row of its scenario`);
      result[side][subject.name] = [...(result[side][subject.name] ?? []), value];
      console.error(`${name}, ${subject.name}${side === "against" ? ", other binary" : ""}: ${value.toFixed(1)} ${result.unit}`);
    };
    const scaled = (count: number): number => Math.ceil(count * plan.size);
    const contender = { filesystem: await subject.start(binary), scaled, record };
    await scenario.prepare?.({ ...contender, number: 0 });
    contenders.push(contender);
  };
  for (const subject of subjects) {
    if (subject.isKiseki || plan.hasPeers) await add(subject, KISEKI, "values");
    if (subject.isKiseki && plan.against !== null) await add(subject, plan.against, "against");
  }
  for (let number = 0; number < plan.rounds; number++)
    for (const contender of alternating(contenders, number)) await scenario.round({ ...contender, number });
  return results;
}

/** Each scenario gets new filesystems, so that its result does not depend on those before it. */
export async function runTable(table: Table, plan: Plan): Promise<Measured> {
  const rows: RowResult[] = [];
  for (const scenario of table.scenarios)
    rows.push(...(await runScenario(scenario, scenario.subjects ?? table.subjects, plan).finally(cleanUp)));
  const subjects = table.subjects.map(({ name }) => name).filter((name) => rows.some(({ values }) => name in values));
  return { name: table.name, subjects, rows };
}
