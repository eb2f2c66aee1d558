import type * as fc from "fast-check";
import { type Operation, showOperations } from "./operations.ts";
import { howToRepeat } from "./settings.ts";

/** A plugin of fast-check that fails the test with its seed and the operations of the counterexample. */
export function failureReport<Values>(suite: string, operationsOf: (counterexample: Values) => readonly Operation[]): fc.Plugin<Values> {
  return () => ({
    onAllRunsComplete({ failed, counterexample, errorInstance, numRuns, numShrinks }) {
      if (!failed) return;
      const shown = showOperations(counterexample === null ? [] : operationsOf(counterexample));
      const cause = errorInstance instanceof Error ? errorInstance.message : String(errorInstance);
      throw new Error(`${howToRepeat(suite)}\nsequence ${numRuns}, shrunk ${numShrinks} times:\n${shown}\n${cause}`);
    },
  });
}
