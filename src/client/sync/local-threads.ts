/**
 * Runs the slow calls of local trees in Workers. The runtime's own pool has only a thread for each core, and no calls for extended
 * attributes or exact times.
 */
import { workerUrl } from "#common/worker-url.ts";
import type { ArgumentsOf, CallName, ResultOf } from "./local-calls.ts";
import type { CallRequest, CallResponse } from "./local-worker.ts";

/** Each thread takes 2 MiB, and 8 ms to start. With 1 ms for a call and 6 calls for a file, they read 5,000 files a second. */
const THREADS_MAX = 32;

interface Call {
  readonly request: CallRequest;
  readonly settle: (response: CallResponse) => void;
}

const waiting: Call[] = [];
/** The idle Workers. Each function gives the next call to its Worker. */
const idle: (() => void)[] = [];
let count = 0;
let isStarting = false;

/** A buffer among the arguments must be shared memory, if the call fills it. */
export function callInThread<N extends CallName>(name: N, args: ArgumentsOf<N>): Promise<ResultOf<N>> {
  return new Promise((resolve, reject) => {
    const settle = (response: CallResponse): void => {
      if ("result" in response) resolve(response.result as ResultOf<N>);
      else reject(Object.assign(new Error(response.message), { errno: response.errno }));
    };
    waiting.push({ request: { name, args }, settle });
    (idle.pop() ?? startThread)();
  });
}

/** Starts Workers one at a time, so that a short burst starts few. They stay, but keep the process alive only while they work. */
function startThread(): void {
  if (isStarting || count === THREADS_MAX || waiting.length === 0) return;
  isStarting = true;
  count++;
  const worker = new Worker(workerUrl("client/sync/local-worker.ts"), { smol: true });
  let running: Call | undefined;
  const takeNext = (): void => {
    running = waiting.shift();
    if (running === undefined) {
      worker.unref();
      idle.push(takeNext);
      return;
    }
    worker.ref();
    worker.postMessage(running.request);
  };
  worker.onmessage = ({ data }: MessageEvent<CallResponse>) => {
    if (running === undefined) isStarting = false;
    running?.settle(data);
    takeNext();
    startThread();
  };
  worker.onerror = ({ message }) => {
    if (running === undefined) isStarting = false;
    count--;
    for (const call of [running, ...waiting.splice(0)]) call?.settle({ errno: undefined, message: `a thread has failed: ${message}` });
  };
}
