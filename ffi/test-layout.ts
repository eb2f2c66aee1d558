// @needs x86_64-linux-gnu-gcc, aarch64-linux-gnu-gcc
/** Evaluates C expressions against the headers of x86_64 and aarch64, for the tests of our struct layouts. */
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

/**
 * The C expressions that a module of layouts stands for, with its values: constants by their names, structs by offsetof and sizeof.
 * @param ourNames names that are not in the headers, with the expression that they must equal; null: not to be compared
 */
export function expressions(module: Record<string, unknown>, ourNames: Record<string, string | null> = {}): Map<string, bigint> {
  const found = new Map<string, bigint>();
  for (const [name, value] of Object.entries(module)) {
    if (typeof value === "number" || typeof value === "bigint") {
      const expression = name in ourNames ? ourNames[name] : name;
      if (expression !== null && expression !== undefined) found.set(expression, BigInt(value));
    } else if (typeof value === "object" && value !== null) {
      for (const [member, offset] of Object.entries(value)) {
        found.set(member === "SIZE" ? `sizeof(struct ${name})` : `offsetof(struct ${name}, ${member})`, BigInt(offset as number));
      }
    }
  }
  return found;
}

async function run(command: string[], input = ""): Promise<string> {
  const child = Bun.spawn(command, { stdin: Buffer.from(input), stdout: "pipe", stderr: "pipe" });
  const [out, err, status] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text(), child.exited]);
  if (status !== 0) throw new Error(`${command.join(" ")} exited with ${status}:\n${err}`);
  return out;
}

/**
 * The compiler and runner of each architecture, by process.arch. Debian's headers of libfuse, libfabric, libibverbs and librados are the
 * same files on both.
 */
const TOOLCHAINS = {
  x64: { compiler: ["x86_64-linux-gnu-gcc"], runner: [] },
  arm64: { compiler: ["aarch64-linux-gnu-gcc", "-static"], runner: ["qemu-aarch64-static"] },
} as const;
export type Architecture = keyof typeof TOOLCHAINS;

/**
 * The values that the compiler gives to the expressions, for layouts that both architectures share.
 * @throws Error when a value differs between them.
 */
export async function compiled(include: string, wanted: Iterable<string>, flags: string[] = []): Promise<Map<string, bigint>> {
  const list = [...wanted];
  const x64 = await compiledFor("x64", include, list, flags);
  const arm64 = await compiledFor("arm64", include, list, flags);
  const different = list.filter((expression) => x64.get(expression) !== arm64.get(expression));
  if (different.length > 0) throw new Error(`x86_64 and aarch64 disagree on ${different.join(", ")}`);
  return x64;
}

/** The macros that the lines of `include` define. */
export async function macrosOf(architecture: Architecture, include: string): Promise<Set<string>> {
  const defined = await run([...TOOLCHAINS[architecture].compiler, "-dM", "-E", "-"], include);
  return new Set(defined.match(/(?<=^#define )\w+(?= )/gm));
}

/** The values that the compiler gives to the expressions. `include`: lines before them. Fails where the compiler or a header is missing. */
export async function compiledFor(
  architecture: Architecture,
  include: string,
  wanted: Iterable<string>,
  flags: string[] = [],
): Promise<Map<string, bigint>> {
  const { compiler, runner } = TOOLCHAINS[architecture];
  const directory = mkdtempSync(join(tmpdir(), "kiseki-layout-"));
  try {
    const lines = [...wanted].map(
      (expression) => `  printf("%s=%llu\\n", ${JSON.stringify(expression)}, (unsigned long long)(${expression}));`,
    );
    const source = `${include}\n#include <stddef.h>\n#include <stdio.h>\nint main(void) {\n${lines.join("\n")}\n  return 0;\n}\n`;
    const file = join(directory, "layout.c");
    writeFileSync(file, source);
    // linux/ is the same on every architecture, and the cross compiler's copy lags behind. asm/ stays the architecture's own.
    symlinkSync("/usr/include/linux", join(directory, "linux"));
    await run([...compiler, "-isystem", directory, "-o", join(directory, "layout"), file, ...flags]);
    const printed = await run([...runner, join(directory, "layout")]);
    return new Map(
      printed
        .trim()
        .split("\n")
        .map((line) => [line.slice(0, line.lastIndexOf("=")), BigInt.asIntN(64, BigInt(line.slice(line.lastIndexOf("=") + 1)))]),
    );
  } finally {
    rmSync(directory, { recursive: true });
  }
}
