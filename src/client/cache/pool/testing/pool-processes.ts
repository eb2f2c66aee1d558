/** Starts pool-process.ts, and inspects the remains of its pools. */
import { afterAll } from "bun:test";
import { chmodSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { SEED } from "#test/random/settings.ts";
import { MARKER } from "./pool-process.ts";

// A test starts up to a hundred processes, and a bundle loads much faster than its modules, most of all under strace.
const outdir = mkdtempSync(join(tmpdir(), "kiseki-test-bundle-"));
// Some tests run the bundle as another user.
chmodSync(outdir, 0o755);
afterAll(() => rmSync(outdir, { recursive: true }));
await Bun.build({ entrypoints: [join(import.meta.dir, "pool-process.ts")], target: "bun", outdir });
const SCRIPT = join(outdir, "pool-process.js");

/** Gives each process its own seed. */
let started = 0;

export interface Started {
  /** The next line that it prints; null: it has ended. */
  line(): Promise<string | null>;
  resumeServing(): void;
  kill(): Promise<void>;
  /** Waits for the exit. Throws with its stderr unless the status is 0. */
  end(): Promise<void>;
}

/** Starts a pool process. `prefix`: a command that runs it, such as strace. */
export function start(args: readonly string[], prefix: readonly string[] = []): Started {
  const env = { ...process.env, KISEKI_TEST_SEED: String(SEED + started++) };
  const child = Bun.spawn([...prefix, process.execPath, SCRIPT, ...args], { env, stdin: "pipe", stdout: "pipe", stderr: "pipe" });
  const reader = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  return {
    line: async () => {
      for (;;) {
        const end = text.indexOf("\n");
        if (end >= 0) {
          const line = text.slice(0, end);
          text = text.slice(end + 1);
          return line;
        }
        const { value, done } = await reader.read();
        if (done) return null;
        text += value;
      }
    },
    resumeServing: () => {
      try {
        child.stdin.write("\n");
        child.stdin.flush();
      } catch {
        // The process has ended.
      }
    },
    kill: async () => {
      child.kill("SIGKILL");
      await child.exited;
    },
    end: async () => {
      const errorText = await new Response(child.stderr).text();
      if ((await child.exited) !== 0) throw new Error(`${args.join(" ")}: ${child.signalCode ?? child.exitCode}: ${errorText}`);
    },
  };
}

export async function scrubOnce(cacheDir: string): Promise<{ state: string; id: string }[]> {
  const scrub = start(["scrub", cacheDir]);
  const response = await scrub.line();
  await scrub.end();
  return JSON.parse(response ?? "[]");
}

/** All paths under `cacheDir`, and whether any file contains the marker. */
export function inspect(cacheDir: string): { paths: string[]; hasMarker: boolean } {
  if (!existsSync(cacheDir)) return { paths: [], hasMarker: false };
  const paths = (readdirSync(cacheDir, { recursive: true }) as string[]).toSorted();
  const files = paths.map((path) => join(cacheDir, path)).filter((path) => statSync(path).isFile());
  return { paths, hasMarker: files.some((path) => readFileSync(path).includes(MARKER)) };
}
