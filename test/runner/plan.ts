/** Which test files a run of each size consists of, with which variables, and in which order. */
import { REPO } from "./repo.ts";

export type Size = "quick" | "default" | "long";
type Variables = Readonly<Record<string, string | undefined>>;

export interface Job {
  /** The path, and the variant's name if there is one. */
  readonly name: string;
  readonly path: string;
  /** The whole environment. */
  readonly env: Variables;
  readonly timeoutMs: number;
  /** It runs at a low priority, in addition to the other files. */
  readonly isBackground?: boolean;
}

const MINUTE_MS = 60_000;
/** For one file. The longest are emulated virtual machines. */
const FILE_TIMEOUT_MS: Record<Size, number> = { quick: 4 * MINUTE_MS, default: 16 * MINUTE_MS, long: 180 * MINUTE_MS };

/**
 * These only compute, on a simulated clock, so a busy machine does not change their results. In the default run they get the CPU time that
 * the other files leave while they wait.
 */
const BACKGROUND = ["test/vm/linux*", "test/simulator/{simulator,store/store}.test.ts"];
const BACKGROUND_TIMEOUT_MS = 40 * MINUTE_MS;

/** Defaults of each size. The caller's environment overrides them. */
const VARIABLES: Record<Size, Variables> = {
  quick: { KISEKI_TEST_OPS: "2000", KISEKI_TEST_CRASHES: "3", KISEKI_TEST_SIMULATOR_S: "15" },
  default: {
    // Each kind of process once.
    KISEKI_TEST_CLUSTER_KILLS: "11",
    KISEKI_TEST_CRASHES: "3",
    // Each pair of hosts in two of the three directions, a frozen owner, and packet loss.
    KISEKI_TEST_PARTITIONS: "12",
    KISEKI_TEST_OPS: "4000",
    KISEKI_TEST_LIES: "50",
    KISEKI_TEST_KILLS: "8",
    KISEKI_TEST_REPLACEMENTS: "5",
    KISEKI_TEST_SOAK_S: "5",
  },
  long: {
    KISEKI_TEST_LONG: "1",
    KISEKI_TEST_OPS: "50000",
    KISEKI_TEST_RUNS: "1000",
    KISEKI_TEST_LIES: "1000",
    KISEKI_TEST_SOAK_S: "600",
    KISEKI_TEST_CRASHES: "50",
    KISEKI_TEST_KILLS: "200",
    KISEKI_TEST_PREFIX_KILLS: "49",
    KISEKI_TEST_KEEPER_KILLS: "100",
    KISEKI_TEST_CLUSTER_KILLS: "50",
    KISEKI_TEST_PARTITIONS: "54",
    KISEKI_TEST_REPLACEMENTS: "100",
  },
};

/** The suites that run over each fabric. The default run has time for the first list, over one fabric. */
const OVER_FABRICS = ["crash/crash", "content/data"];
const MODELS = ["consistency/model", "consistency/two-mounts"];
const MORE_OVER_FABRICS = [...MODELS, "storage-node/node-faults", "crash/power-failure", "posix/read-write", "crash/restart-node"];
const LIBFABRIC: Variables = { KISEKI_TEST_SERVE_ARGS: "--transports libfabric:net", KISEKI_TEST_MOUNT_OPTIONS: "transport=libfabric:net" };
/** A compute node gives a mount up to eight chunk workers, and a machine with two cores only one. */
const FOUR_WORKERS: Variables = { KISEKI_TEST_MOUNT_OPTIONS: "transfer_workers=4" };

/** Suites that run a second time in another configuration. `isLong`: only in a long run. */
const VARIANTS: readonly { name: string; variables: Variables; suites: readonly string[]; isLong?: boolean }[] = [
  { name: "over libfabric", variables: LIBFABRIC, suites: OVER_FABRICS },
  { name: "over libfabric", variables: LIBFABRIC, suites: MORE_OVER_FABRICS, isLong: true },
  {
    name: "over tcp-direct",
    variables: { KISEKI_TEST_SERVE_ARGS: "--transports tcp-direct", KISEKI_TEST_MOUNT_OPTIONS: "transport=tcp-direct" },
    suites: [...OVER_FABRICS, ...MORE_OVER_FABRICS],
    isLong: true,
  },
  { name: "with tcp-direct", variables: { KISEKI_TEST_TRANSPORT: "tcp-direct" }, suites: ["rdma/fabric"], isLong: true },
  {
    name: "with chunk servers",
    variables: { KISEKI_TEST_SERVE_ARGS: "--chunk-servers 2" },
    suites: [...OVER_FABRICS, ...MODELS, "crash/power-failure", "crash/restart-node"],
    isLong: true,
  },
  {
    name: "on a cluster with chunk servers",
    variables: {
      KISEKI_TEST_CLUSTER: "1",
      KISEKI_TEST_SERVE_ARGS: "--chunk-servers 2",
    },
    suites: ["crash/crash", "consistency/model-two-mounts"],
    isLong: true,
  },
  {
    name: "with wsync",
    variables: { KISEKI_TEST_MOUNT_OPTIONS: "wsync" },
    suites: ["consistency/model", "consistency/two-mounts", "consistency/two-mounts-names"],
  },
  { name: "with four workers", variables: FOUR_WORKERS, suites: ["consistency/model", "content/streams"] },
  {
    name: "with four workers",
    variables: FOUR_WORKERS,
    suites: [
      "consistency/model-page-cache",
      "consistency/model-two-mounts",
      "content/data",
      "content/read-ahead",
      "crash/crash",
      "crash/power-failure",
      "crash/restart-client",
      "crash/restart-node",
      "crash/supervisor",
      "caching/cache-commands",
      "caching/kernel-caches",
      "datasets/snapshot-mount",
      "datasets/staging",
      "security/shred",
      "security/shred-staged",
      "upgrade/mount-replace",
      "upgrade/mount-replace-busy",
    ],
    isLong: true,
  },
  {
    name: "on a cluster with four workers",
    variables: { ...FOUR_WORKERS, KISEKI_TEST_CLUSTER: "1" },
    suites: ["consistency/model", "crash/crash"],
    isLong: true,
  },
  {
    name: "on a cluster",
    variables: { KISEKI_TEST_CLUSTER: "1" },
    suites: ["consistency/model-two-mounts", "consistency/two-mounts-open-files"],
  },
  {
    name: "on a cluster",
    variables: { KISEKI_TEST_CLUSTER: "1" },
    suites: ["crash/crash", "crash/power-failure", "consistency/two-mounts", "consistency/two-mounts-names"],
    isLong: true,
  },
];
/** Variants are shorter than the first run of their suite, except in a long run. */
const SHORTER_VARIANT: Variables = { KISEKI_TEST_OPS: "2000" };

/** The quick run: unit tests, the basic suites on a real mount, and a short one of each other kind. */
const QUICK = [
  "{src,ffi,scripts}/**",
  "test/posix/{attributes,links,names,read-write,rename}.test.ts",
  "test/consistency/{model,posix-order,two-mounts}.test.ts",
  "test/parallel/history/history.test.ts",
  "test/crash/crash.test.ts",
  "test/cluster/{cluster-power,mount-during-failover}.test.ts",
  "test/datasets/staging.test.ts",
  "test/grants/immutable-chunks.test.ts",
  "test/upgrade/stored-projects.test.ts",
  "test/simulator/simulator.test.ts",
];
/** Unit tests that need Ceph, etcd, a fabric library or a cross compiler, or that take long. */
const NOT_QUICK = [
  "ffi/{librados,libfabric,ibverbs}/**",
  "ffi/*/layout.test.ts",
  "scripts/architectures.test.ts",
  "src/node/cluster/**",
  "src/node/recovery/**",
  "src/node/serving/chunk-server/{chunk-server,grants-and-quotas}.test.ts",
  "src/client/transfer/{rdma-path,thread-fabric}.test.ts",
  "src/**/*crash.test.ts",
  "src/client/cache/pool/{pool-races,space,zeroize}.test.ts",
];

/** Unit tests of about 5 s or more, for which a plain `bun test` has no time. */
const SLOW_UNITS = [
  "**/*{.long,crash}.test.ts",
  "src/cli/{policy/policy,serve/serve}.test.ts",
  "src/client/assembly/filesystem/**",
  "src/client/cache/{disk/disk-cache,pool/pool-races}.test.ts",
  "src/client/crypto/credentials.test.ts",
  "src/client/fs/{conflicts/late-changes,snapshots/diff-trees,write/flush-turn,write/compaction/compactor}.test.ts",
  "src/client/sync/{random,sync}.test.ts",
  "src/node/recovery/backup/early-backups.test.ts",
  "src/client/transfer/{server-list,transfer-pool}.test.ts",
  "src/node/{storage-node,coherence/sessions/{service-time,sessions},maintenance/gc,space/space-credits}.test.ts",
  "src/node/metadata/{shrink/shrinker,sqlite/writer}.test.ts",
];

/** Started first, in this order, so that no long file runs alone at the end. The summary lists the slowest files of a run. */
const LONGEST = [
  "**/*.long.test.ts",
  "test/vm/linux*",
  "test/simulator/*.test.ts",
  "test/rdma/rdma*",
  "test/*/{cluster-crash,object-store-faults,object-stores,package,systemd-units,supervisor}.test.ts",
  "test/upgrade/**",
  "test/{cluster,simulator,slurm}/**",
  "test/*/{model,old-glibc}*",
];

const indexIn = (patterns: readonly string[], path: string): number => patterns.findIndex((pattern) => new Bun.Glob(pattern).match(path));
const matches = (patterns: readonly string[], path: string): boolean => indexIn(patterns, path) >= 0;

export const isSlowUnit = (path: string): boolean => matches(SLOW_UNITS, path);

function belongsTo(size: Size, path: string): boolean {
  if (path.endsWith(".long.test.ts")) return size === "long";
  return size !== "quick" || (matches(QUICK, path) && !matches(NOT_QUICK, path));
}

export function testFiles(): string[] {
  return ["src", "ffi", "scripts", "test"].flatMap((top) => [...new Bun.Glob(`${top}/**/*.test.ts`).scanSync({ cwd: REPO })].sort());
}

/** With `words`, only the files whose path contains one of them, and no variants. */
export function plan(files: readonly string[], size: Size, words: readonly string[], environment: Variables): Job[] {
  const job = (name: string, path: string, env: Variables): Job => {
    const isBackground = size === "default" && matches(BACKGROUND, path);
    return { name, path, env, isBackground, timeoutMs: isBackground ? BACKGROUND_TIMEOUT_MS : FILE_TIMEOUT_MS[size] };
  };
  const jobs = files
    .filter((path) => belongsTo(size, path) && (words.length === 0 || words.some((word) => path.includes(word))))
    .map((path) => job(path, path, { ...VARIABLES[size], ...environment }));
  if (words.length === 0 && size !== "quick") {
    for (const { name, variables, suites, isLong = false } of VARIANTS) {
      if (isLong && size !== "long") continue;
      const env = { ...VARIABLES[size], ...(size === "long" ? {} : SHORTER_VARIANT), ...environment, ...variables };
      jobs.push(...suites.map((suite) => job(`test/${suite}.test.ts ${name}`, `test/${suite}.test.ts`, env)));
    }
  }
  // Unit tests come last: they are short, so both cores stay busy to the end.
  const rank = ({ path }: Job): number => indexIn([...LONGEST, "test/**", "**"], path);
  return jobs.sort((a, b) => rank(a) - rank(b));
}
