/** Runs commands without blocking the test process. A call into a hung mount sleeps until its server replies. */
import { DEADLINE_MS } from "./deadline.ts";
import { expiredWaitsVariable } from "./mount/expired-waits.ts";
import { withoutProgress } from "./progress.ts";
import { warningsVariable } from "./warnings/warnings.ts";

export interface RunOptions {
  cwd?: string;
  /** Added to the environment, which otherwise lacks the caller's KISEKI_ variables. */
  env?: Record<string, string>;
  stdin?: string | Uint8Array;
  timeoutMs?: number;
}

export interface RunResult {
  /** 128 plus the signal's number when a signal ended it, as a shell counts. */
  status: number;
  stdout: string;
  /** Without kiseki's lines of progress, because the machine's speed decides whether it prints them. */
  stderr: string;
}

/** The environment without the caller's KISEKI_ variables and the runner's choice of compilers, which would change a mount's behaviour. */
export function cleanEnvironment(more: Record<string, string> = {}): Record<string, string> {
  const kept = Object.entries(process.env).filter(([name, value]) => value !== undefined && !/^(KISEKI_|BUN_JSC_useFTLJIT$)/.test(name));
  const mark = process.env.KISEKI_TEST_FILE_RUN; // scripts/test uses this to find the processes that a file left running
  return {
    ...(Object.fromEntries(kept) as Record<string, string>),
    ...(mark === undefined ? {} : { KISEKI_TEST_FILE_RUN: mark }),
    ...expiredWaitsVariable(),
    ...warningsVariable(),
    ...more,
  };
}

/** Runs a command to completion. @throws Error when it takes longer than `timeoutMs`. */
export async function run(command: string, args: readonly string[] = [], options: RunOptions = {}): Promise<RunResult> {
  const timeoutMs = options.timeoutMs ?? DEADLINE_MS;
  const child = Bun.spawn([command, ...args], {
    ...(options.cwd === undefined ? {} : { cwd: options.cwd }),
    env: cleanEnvironment(options.env),
    stdin: options.stdin === undefined ? "ignore" : Buffer.from(options.stdin as string),
    stdout: "pipe",
    stderr: "pipe",
  });
  const ended = Promise.all([child.exited, new Response(child.stdout).text(), new Response(child.stderr).text()]);
  let timer: Timer | undefined;
  const late = new Promise<null>((resolve) => {
    timer = setTimeout(() => resolve(null), timeoutMs);
  });
  const result = await Promise.race([ended, late]);
  clearTimeout(timer);
  if (result === null) {
    child.kill("SIGKILL");
    throw new Error(`${command} ${args.join(" ")}: not done after ${timeoutMs} ms`);
  }
  const [status, stdout, stderr] = result;
  return { status, stdout, stderr: withoutProgress(stderr) };
}

/** As run(), but the command must succeed. Returns standard output. @throws Error with the command's messages. */
export async function runOk(command: string, args: readonly string[] = [], options: RunOptions = {}): Promise<string> {
  const { status, stdout, stderr } = await run(command, args, options);
  if (status !== 0) throw new Error(`${command} ${args.join(" ")}: exit status ${status}\n${stdout}${stderr}`);
  return stdout;
}

/** A child process with line-based input and output. */
export class Dialog {
  readonly #process: Bun.Subprocess<"pipe", "pipe", "pipe">;
  readonly #output: AsyncIterator<Uint8Array>;
  #text = "";

  constructor(command: string, args: readonly string[]) {
    this.#process = Bun.spawn([command, ...args], { env: cleanEnvironment(), stdin: "pipe", stdout: "pipe", stderr: "pipe" });
    this.#output = this.#process.stdout[Symbol.asyncIterator]();
  }

  say(line: string): void {
    this.#process.stdin.write(`${line}\n`);
    this.#process.stdin.flush();
  }

  /** The next line of its output; null at the end. */
  async line(): Promise<string | null> {
    for (;;) {
      const end = this.#text.indexOf("\n");
      if (end >= 0) {
        const line = this.#text.slice(0, end);
        this.#text = this.#text.slice(end + 1);
        return line;
      }
      const { value, done } = await this.#output.next();
      if (done) return null;
      this.#text += Buffer.from(value).toString();
    }
  }

  /** Closes its input and waits for it to exit. Returns its standard error. */
  async end(): Promise<string> {
    this.#process.stdin.end();
    const stderr = await new Response(this.#process.stderr).text();
    await this.#process.exited;
    return stderr;
  }
}
