/**
 * Searches for one order of a history's changes that explains all its results.
 *
 * Each change takes effect at one moment during its call, on the newest state. Each read (steps.ts) happens during its call too. It sees
 * every change that has returned (SHARE-2). A change that is still running may be visible or not, because each mount drops its cache at
 * a moment of its own.
 *
 * Only changes branch the search. For reads, each running call keeps all the steps that it can have reached so far.
 */
import { type Call, type History, mayChange, namesOf } from "./history.ts";
import { report } from "./report.ts";
import { DONE, KNOWN_ERRORS, type Step, Steps } from "./steps.ts";
import { Tree, type Writes } from "./tree.ts";

/** A search gives up after this many states, which take a few seconds. */
const STATES_MAX = 100_000;
/** The same for each of the many searches that shorten a report. */
const SHORTENING_STATES_MAX = 1_000;

/** A change that has taken effect. */
interface Change {
  readonly call: number;
  readonly writes: Writes;
  /** The state that a cache can still show. */
  readonly before: Tree;
}

interface State {
  /** The index of the next event. */
  readonly at: number;
  readonly tree: Tree;
  /** The changes whose calls are still running, in their order. */
  readonly unreturned: readonly Change[];
  /** All changes so far, while a disturbed call is still to come. */
  readonly past: readonly Change[];
  readonly running: ReadonlyMap<number, readonly Step[]>;
}

interface Event {
  readonly call: number;
  readonly isEnd: boolean;
  readonly ms: number;
}

/** The steps that a call can reach from `steps` by reading any of `views`. */
function advance(steps: readonly Step[], views: readonly Tree[]): readonly Step[] {
  const reached = new Map(steps.map((step) => [step.key, step]));
  const replaced = new Set<Step>();
  for (const step of reached.values()) {
    if (step === DONE) return [DONE];
    for (const view of views) {
      const following = step.look?.(view) ?? [];
      for (const next of following) if (!reached.has(next.key)) reached.set(next.key, next);
      if (step.isReplaced && following.length > 0) {
        replaced.add(step);
        break;
      }
    }
  }
  return [...reached.values()].filter((step) => !replaced.has(step));
}

class Search {
  readonly #calls: readonly Call[];
  readonly #events: readonly Event[];
  readonly #initial: Tree;
  readonly #firstSteps: readonly (readonly Step[])[];
  readonly #lastDisturbed: number;
  #furthest = 0;

  constructor(history: History) {
    const { tree, calls } = history;
    this.#calls = calls;
    this.#initial = Tree.of(tree);
    const names = [...new Set([...tree, ...calls.flatMap(({ at, to }) => [at.path, to?.path ?? ""])].flatMap(namesOf))];
    this.#firstSteps = calls.map((call) => new Steps(call, this.#initial, names, history).first());
    this.#events = calls
      .flatMap(({ beginMs, endMs }, call) => [
        { call, isEnd: false, ms: beginMs },
        { call, isEnd: true, ms: endMs },
      ])
      .sort((a, b) => a.ms - b.ms || Number(a.isEnd) - Number(b.isEnd));
    this.#lastDisturbed = this.#events.findLastIndex(({ call }) => calls[call].isDisturbed);
  }

  /** The call whose end no order has passed. */
  get obstacle(): Call {
    return this.#calls[this.#events[this.#furthest].call];
  }

  run(statesMax: number): Verdict["is"] {
    const seen = new Set<bigint | number>();
    const start: State = { at: 0, tree: this.#initial, unreturned: [], past: [], running: new Map() };
    const stack: Iterator<State>[] = [[start].values()];
    while (stack.length > 0) {
      const { done, value } = stack.at(-1).next();
      if (done) {
        stack.pop();
        continue;
      }
      const state = this.#skipForced(value);
      if (state.at === this.#events.length) return "ordered";
      this.#furthest = Math.max(this.#furthest, state.at);
      const key = keyOf(state);
      if (seen.has(key)) continue;
      if (seen.add(key).size > statesMax) return "undecided";
      stack.push(this.#choices(state));
    }
    return "violation";
  }

  #advance(call: number, steps: readonly Step[], { tree, unreturned, past }: State): readonly Step[] {
    return advance(steps, [tree, ...(this.#calls[call].isDisturbed ? past : unreturned).map(({ before }) => before)]);
  }

  /** Passes the events before which no change needs to take effect: a beginning, or the end of an explained read. */
  #skipForced(state: State): State {
    const running = new Map(state.running);
    let { at } = state;
    for (; at < this.#events.length; at++) {
      const { call, isEnd } = this.#events[at];
      if (!isEnd) running.set(call, this.#advance(call, this.#firstSteps[call], state));
      else if (running.get(call)[0] === DONE && !state.unreturned.some((change) => change.call === call)) running.delete(call);
      else break;
    }
    return { ...state, at, running, past: at > this.#lastDisturbed ? [] : state.past };
  }

  /** Either the next call ends, or a change takes effect first. Calls that end sooner are the likelier ones. */
  *#choices(state: State): Generator<State> {
    const ending = this.#events[state.at].call;
    if (state.running.get(ending)[0] === DONE) yield this.#returned(state, ending);
    for (const [call, steps] of [...state.running].sort(([a], [b]) => this.#calls[a].endMs - this.#calls[b].endMs)) {
      for (const step of steps) for (const writes of step.change?.(state.tree) ?? []) yield this.#changed(state, call, step, writes);
    }
  }

  #changed(state: State, call: number, step: Step, writes: Writes): State {
    const change = { call, writes, before: state.tree };
    const running = new Map(state.running).set(call, step.afterChange);
    const next = {
      ...state,
      tree: state.tree.with(writes),
      unreturned: [...state.unreturned, change],
      past: [...state.past, change],
      running,
    };
    for (const [other, steps] of running) running.set(other, this.#advance(other, steps, next));
    return next;
  }

  /** No cache shows the values any more that this call has overwritten. */
  #returned(state: State, call: number): State {
    const index = state.unreturned.findIndex((change) => change.call === call);
    const { writes } = state.unreturned[index];
    const unreturned = state.unreturned
      .map((change, at) => (at < index ? { ...change, before: change.before.with(writes) } : change))
      .toSpliced(index, 1);
    const running = new Map(state.running);
    running.delete(call);
    return { ...state, at: state.at + 1, unreturned, running };
  }
}

/** Independent changes have the same key in any order. Otherwise a search that fails would try each of their permutations. */
function keyOfChanges(changes: readonly Change[]): string {
  const replaced = changes.map(({ call, writes, before }) => `${call} ${before.replacedBy(writes)}`);
  return [...replaced.sort(), ...new Set(changes.map(({ before }) => before.shape).sort())].join();
}

function keyOf({ at, tree, unreturned, past, running }: State): bigint | number {
  const steps = Array.from(running, ([call, reached]) => `${call} ${reached.map(({ key }) => key).sort()}`);
  return Bun.hash([at, tree.key, keyOfChanges(unreturned), keyOfChanges(past), steps].join("\n"));
}

/** Leaves out the reads without which the culprit still has no explanation. */
function withoutNeedlessReads(history: History, culprit: Call): Call[] {
  let calls = history.calls.filter((call) => call.beginMs <= culprit.endMs);
  const reads = calls.filter((call) => !mayChange(call) && call !== culprit);
  const tryWithout = (some: readonly Call[]): void => {
    const fewer = calls.filter((call) => !some.includes(call));
    const search = new Search({ ...history, calls: fewer });
    if (search.run(SHORTENING_STATES_MAX) !== "ordered" && search.obstacle === culprit) calls = fewer;
    else if (some.length > 1) for (const half of [some.slice(0, some.length >> 1), some.slice(some.length >> 1)]) tryWithout(half);
  };
  tryWithout(reads);
  return calls;
}

export interface Verdict {
  /** "undecided": the search was given up. */
  readonly is: "ordered" | "violation" | "undecided";
  readonly report?: string;
}

export function checkOrder(history: History): Verdict {
  // Such an error must not hide another violation, so the search runs without these calls.
  const foreign = history.calls.filter(({ error }) => error !== undefined && !KNOWN_ERRORS.includes(error));
  const rest = { ...history, calls: history.calls.filter((call) => !foreign.includes(call)) };
  const search = new Search(rest);
  const is = search.run(STATES_MAX);
  const reports = [
    ...foreign.slice(0, 1).map((call) =>
      report(
        "no local filesystem gives",
        history,
        history.calls.filter((other) => other === call || mayChange(other)),
        call,
      ),
    ),
    ...(is === "ordered" ? [] : [report("no order explains", rest, withoutNeedlessReads(rest, search.obstacle), search.obstacle)]),
  ];
  return reports.length === 0 ? { is } : { is: foreign.length > 0 ? "violation" : is, report: reports.join("\n") };
}
