/** Old kernels lock and invalidate names differently, so the checker for names also runs on them. */
import { testInGuest } from "./kernel-matrix.ts";

const VARIABLES = ["KISEKI_TEST_MOUNT_KIND", "KISEKI_TEST_NAMES_SEEDS", "KISEKI_TEST_NAMES_ROUNDS", "KISEKI_TEST_NAMES_KEEP_GOING"];

for (const kernel of ["5.10", "6.1", "6.12"] as const)
  testInGuest("[SHARE-2] the checker for names", kernel, [
    "echo nobody:x:65534:65534::/:/bin/sh >>/etc/passwd",
    // The run is too short to repay the optimizing JIT tiers.
    "export BUN_JSC_useDFGJIT=0",
    ...VARIABLES.filter((name) => name in process.env).map((name) => `export ${name}=${Bun.$.escape(process.env[name])}`),
    // A mount takes long to start under emulation, so all profiles share one site.
    "KISEKI_TEST_NAMES_PROFILE=each run_tests ./test/parallel/names/mounts.test.ts",
  ]);
