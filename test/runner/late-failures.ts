/** Bun discards what a test's body throws after its timeout. This prints such a failed expectation, so that verdict.ts does not repeat the file. */
import * as bunTest from "bun:test";
import { EXPECTATION_MARK } from "./verdict.ts";

type Callable = (...args: unknown[]) => unknown;

function report(error: unknown): never {
  if (error instanceof Error && error.message.startsWith("expect(")) console.error(`${EXPECTATION_MARK}${error.message}`);
  throw error;
}

/** A proxy keeps the body's `length`, by which Bun recognizes a `done` callback. */
function watched(body: Callable): Callable {
  return new Proxy(body, {
    apply: (target, self, args) => {
      const result: unknown = Reflect.apply(target, self, args);
      return result instanceof Promise ? result.catch(report) : result;
    },
  });
}

/** Also covers `test.each(...)(...)` and the like. */
function watching(define: unknown, self?: unknown): unknown {
  if (typeof define !== "function") return define;
  return new Proxy(define, {
    get: (target, name) => watching(Reflect.get(target, name), target),
    apply: (target, _, args: unknown[]) =>
      watching(
        Reflect.apply(
          target,
          self,
          args.map((arg) => (typeof arg === "function" ? watched(arg as Callable) : arg)),
        ),
      ),
  });
}

export function watchLateFailures(): void {
  const real = { ...bunTest };
  void bunTest.mock.module("bun:test", () => ({ ...real, test: watching(real.test) }));
}
