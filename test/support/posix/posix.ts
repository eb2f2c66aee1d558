// @needs python3
/** Runs Python snippets (see posix_lab.py) on a mount and on a local directory, and expects the same from both. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { TestMount, type TestMountOptions } from "../mount/test-mount.ts";
import { TestNode, type TestNodeOptions } from "../node/test-node.ts";
import { cleanUp, tempDirectory } from "../resources.ts";
import { run, runOk } from "../run.ts";

const SNIPPET_TIMEOUT_MS = 120_000;
/** A node and a mount start within a second, except on a busy machine. */
export const HOOK_TIMEOUT_MS = 120_000;

export interface LabOptions {
  node?: TestNodeOptions;
  /** Default: -o allow_other, so that snippets can act as other users. */
  mount?: TestMountOptions;
}

export interface SnippetOptions {
  /** Lines that the output must contain, for cases where matching the local filesystem proves too little. */
  shows?: readonly string[];
  timeoutMs?: number;
}

/** Python source: keeps backslashes, and removes the common indentation. */
export function py(strings: TemplateStringsArray, ...values: readonly (string | number)[]): string {
  const text = String.raw({ raw: strings.raw }, ...values);
  const indents = text
    .split("\n")
    .filter((line) => line.trim() !== "")
    .map((line) => line.length - line.trimStart().length);
  const common = Math.min(...indents);
  return text
    .split("\n")
    .map((line) => line.slice(common))
    .join("\n");
}

/** One node, one mount and one local directory for the tests of a file. */
export class PosixLab {
  readonly #options: LabOptions;
  #node: TestNode | null = null;
  #mount: TestMount | null = null;
  #local = "";
  #python = "python3";
  #count = 0;

  /** Registers the hooks that start and end it: call it at the top of a test file. */
  constructor(options: LabOptions = {}) {
    this.#options = options;
    beforeAll(async () => {
      // python3 may be a wrapper that searches for the interpreter, which takes longer than a snippet.
      this.#python = (await runOk("python3", ["-c", "import sys; print(sys.executable)"])).trim();
      this.#local = tempDirectory("local-");
      this.#node = await TestNode.start(options.node);
      await this.remount();
    }, HOOK_TIMEOUT_MS);
    afterAll(cleanUp);
  }

  get node(): TestNode {
    if (this.#node === null) throw new Error("the lab has not begun");
    return this.#node;
  }

  get mount(): TestMount {
    if (this.#mount === null) throw new Error("the lab has not begun");
    return this.#mount;
  }

  /** Unmounts, which flushes everything, and mounts again. */
  async remount(): Promise<void> {
    await this.#mount?.unmount();
    this.#mount = await TestMount.mount(this.node, { args: ["-o", "allow_other"], ...this.#options.mount });
  }

  /** Defines a test: the snippet behaves the same on the mount as on a local filesystem. */
  same(name: string, snippet: string, { shows = [], timeoutMs = SNIPPET_TIMEOUT_MS }: SnippetOptions = {}): void {
    test(
      name,
      async () => {
        const directory = `case-${this.#count++}`;
        const local = await this.python(this.#directory(this.#local, directory), snippet, timeoutMs);
        const mounted = await this.python(await this.#onMount(directory), snippet, timeoutMs);
        expect(local).not.toEqual([]);
        expect(mounted).toEqual(local);
        for (const line of shows) expect(mounted).toContain(line);
      },
      2 * timeoutMs,
    );
  }

  /** Defines a test without a local counterpart: the snippet prints `lines` on the mount. */
  prints(name: string, snippet: string, lines: readonly string[], timeoutMs = SNIPPET_TIMEOUT_MS): void {
    test(
      name,
      async () => {
        const mounted = await this.python(await this.#onMount(`case-${this.#count++}`), snippet, timeoutMs);
        expect(mounted).toEqual([...lines]);
      },
      timeoutMs,
    );
  }

  /** Runs a snippet in a directory; returns its lines. @throws Error with its traceback. */
  async python(cwd: string, snippet: string, timeoutMs = SNIPPET_TIMEOUT_MS): Promise<string[]> {
    // Otherwise each import searches the working directory, and so waits for a node that the snippet has frozen.
    const source = `import sys; sys.path.remove(""); from posix_lab import *\n${snippet}\n`;
    const env = { PYTHONPATH: import.meta.dir, PYTHONDONTWRITEBYTECODE: "1", PYTHONIOENCODING: "utf-8:surrogateescape" };
    const { status, stdout, stderr } = await run(this.#python, ["-c", source], { cwd, env, timeoutMs });
    const lines = stdout.split("\n").slice(0, -1);
    if (status !== 0 || stderr !== "") {
      throw new Error(
        `the snippet ended with ${status} in ${cwd}\n${stderr}\n${lines.slice(-20).join("\n")}\n${this.mount.log().slice(-2_000)}`,
      );
    }
    return lines;
  }

  #directory(parent: string, name: string): string {
    const path = join(parent, name);
    mkdirSync(path, { mode: 0o755 });
    return path;
  }

  async #onMount(name: string): Promise<string> {
    const path = join(this.mount.path, name);
    await runOk("mkdir", [path]);
    return path;
  }
}
