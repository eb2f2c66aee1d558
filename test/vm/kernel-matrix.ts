/** The host's side of the kernel matrix: boots a guest that runs kernel-suite.ts. */
import { afterAll, expect, test } from "bun:test";
import { copyFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { SEED } from "../random/settings.ts";
import { cleanUp, KISEKI, runOk, tempDirectory } from "../support/harness.ts";
import { boot } from "./boot.ts";
import { buildGuest, KERNELS, type KernelName } from "./guest.ts";

const REPO = join(import.meta.dir, "../..");
const IS_LONG = process.env.KISEKI_TEST_LONG === "1";
/** Just below the runner's limits for a file, so that the guest's output is not lost. */
const GUEST_TIMEOUT_MS = (IS_LONG ? 150 : 35) * 60_000;
const BUILD_TIMEOUT_MS = 10 * 60_000;

/** Short runs do without bun's optimizing JIT tiers, which cost more under emulation than they save. */
const PROLOGUE = `
set -e
echo "Linux $(uname -rm), pages of $(getconf PAGESIZE) bytes"
export KISEKI_BIN=/tmp/kiseki KISEKI_TEST_SEED=${SEED} KISEKI_TEST_LONG=${IS_LONG ? 1 : 0} KISEKI_TEST_PAGE_ROUNDS=200 NO_COLOR=1
${IS_LONG ? "" : "export BUN_JSC_useDFGJIT=0"}
# As under the runner, the preload is not to inspect the machine.
export KISEKI_TEST_FILE_RUN=guest
run_tests() { /tmp/bun test --timeout 600000 "$@"; }
`;
const SUITE = "run_tests ./test/vm/kernel-suite.ts";
/** Ordinary suites that depend on the kernel. They use the host's programs, which only an x86_64 guest has. */
const MORE_SUITES = ["run_tests ./test/content/page-cache.test.ts -t 'this kernel'", "run_tests ./test/posix/mmap.test.ts"];

async function binariesFor(kernel: KernelName): Promise<{ kiseki: string; bun: string }> {
  if (KERNELS[kernel].architecture === "amd64") return { kiseki: KISEKI, bun: process.execPath };
  await runOk(join(REPO, "scripts/package"), ["--binary", "aarch64"], { timeoutMs: BUILD_TIMEOUT_MS });
  return { kiseki: join(REPO, "dist/aarch64/kiseki"), bun: join(REPO, "dist/aarch64/bun") };
}

/** Defines a test that runs these lines of bash in a guest. They call `run_tests`, and all their tests must pass. */
export function testInGuest(title: string, kernel: KernelName, lines: readonly string[]): void {
  afterAll(cleanUp);
  test(
    `${title} passes on Linux ${kernel}`,
    async () => {
      const [exchange, files] = [tempDirectory("exchange-"), tempDirectory("files-")];
      for (const [name, path] of Object.entries(await binariesFor(kernel))) copyFileSync(path, join(files, name));
      writeFileSync(join(exchange, "run.sh"), [PROLOGUE, ...lines].join("\n"));
      const { status, output } = await boot(await buildGuest(kernel), {
        exchange,
        files,
        timeoutMs: GUEST_TIMEOUT_MS,
        instructionClock: true,
        onOutput: (text) => process.stdout.write(text),
      });
      expect(output).toContain(`Linux ${kernel.split("-")[0]}.`);
      expect(output.match(/^\((fail|skip|todo)\).*/gm)).toBeNull();
      expect(output).toMatch(/^ [1-9]\d* pass$/m);
      expect(status).toBe(0);
    },
    BUILD_TIMEOUT_MS + GUEST_TIMEOUT_MS,
  );
}

/** Defines the test of one kernel. */
export function testKernel(kernel: KernelName): void {
  const more = IS_LONG && KERNELS[kernel].architecture === "amd64" ? MORE_SUITES : [];
  testInGuest("the kernel suite", kernel, [SUITE, ...more]);
}
