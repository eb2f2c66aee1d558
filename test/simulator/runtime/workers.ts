/** Workers that run their real source on the simulator's thread, within the process that sends them a message. */
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { workerUrl } from "#common/worker-url.ts";

const WORKERS = [
  "client/transfer/chunk-worker.ts",
  "client/cache/disk/disk-worker.ts",
  "node/metadata/checkpoint/checkpoint-worker.ts",
  "node/metadata/shrink/vacuum-worker.ts",
  "node/recovery/backup/structure-worker.ts",
];

interface WorkerScope {
  onmessage: ((event: { data: unknown }) => void) | null;
  postMessage(data: unknown): void;
}

/** By URL. Each call runs a new instance of the Worker's module; the modules that it imports are shared. */
const programs = new Map<string, (scope: WorkerScope) => void>();

class InlineWorker extends EventTarget {
  readonly #scope: WorkerScope;

  constructor(url: string) {
    super();
    const program = programs.get(url);
    if (program === undefined) throw new Error(`${url}: the simulator does not know this Worker; add it to WORKERS`);
    this.#scope = { onmessage: null, postMessage: (data) => this.#emit("message", structuredClone(data)) };
    program(this.#scope);
  }

  #emit(type: string, data: unknown): void {
    queueMicrotask(() => this.dispatchEvent(Object.assign(new Event(type), { data })));
  }

  postMessage(message: unknown): void {
    const data = structuredClone(message);
    queueMicrotask(() => this.#scope.onmessage?.({ data }));
  }

  terminate(): void {
    this.#scope.onmessage = null;
    this.#emit("close", null);
  }

  ref(): void {}

  unref(): void {}
}

export async function installWorkers(): Promise<void> {
  for (const url of WORKERS.map(workerUrl)) {
    const { outputs } = await Bun.build({ entrypoints: [fileURLToPath(url)], format: "cjs", target: "node", external: ["*"] });
    const program = new Function("self", "require", await outputs[0].text());
    programs.set(url, (scope) => program(scope, createRequire(url)));
  }
  Object.assign(globalThis, { Worker: InlineWorker });
}
