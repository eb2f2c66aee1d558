/** kiseki run with --results and --stage: a job's snapshot and its writable second mount. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { kiseki, mountArguments, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanEnvironment, cleanUp, isMounted, KISEKI, onCleanUp, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { killClient, mountProcesses, untilDead } from "../support/mount/mount-processes.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { withoutProgress } from "../support/progress.ts";

let node: TestNode;
/** The options with the tenant's own credentials. */
let own: string[];
/** The same for a second tenant, which also has a namespace `datasets`. */
let lab: string[];

const SNAPSHOT = ["--namespace", "datasets", "--snapshot", "v1"];

beforeAll(async () => {
  node = await TestNode.start();
  own = await mountArguments(node);
  for (const name of ["datasets", "climate"]) await runOk(KISEKI, ["namespace", "create", name, ...own]);
  lab = ["--data-addr", node.addr, "--credentials", await node.credentials("lab")];
  for (const name of ["datasets", "optics"]) await runOk(KISEKI, ["namespace", "create", name, ...lab]);
  const path = mountpoint();
  const fill = `cd ${path}; mkdir train; echo old > train/sample; ${KISEKI} snapshot create . v1; echo new > train/sample`;
  await runOk(KISEKI, ["run", path, ...own, ...ownFiles(), "--namespace", "datasets", "--", "sh", "-ec", fill]);
});
afterAll(cleanUp);

const ownFiles = (): string[] => [...ownCacheArguments(), "--log-file", join(tempDirectory("run-log-"), "log")];
const stored = (namespace: string, name: string, tenant = own): Promise<string> =>
  runOk(KISEKI, ["cat", `kiseki://${namespace}/${name}`, ...tenant]);
const ofCa = (): string[] => ["--ca", join(node.dataDir, "pki")];

async function grantOfLab(scope: string, label = "job"): Promise<string> {
  const file = join(tempDirectory("grant-"), "grant.json");
  await runOk(KISEKI, [
    "tenant",
    "grant",
    "lab",
    ...ofCa(),
    ...lab,
    "--namespace",
    scope,
    "--expires",
    "1h",
    "--label",
    label,
    "--out",
    file,
  ]);
  return file;
}

async function withGrant(scope: string): Promise<string[]> {
  const { file } = await issueGrantFile(node, await node.credentials("t"), "--namespace", scope);
  return ["--data-addr", node.addr, "--credentials", file];
}

/** Starts a job in its own process group. Its bash script gets the two mountpoints, and runs in a local directory. */
function start(options: readonly string[], script: string, env: Record<string, string> = {}) {
  const [data, results, local] = [mountpoint(), mountpoint(), tempDirectory("run-")];
  const command = ["bash", "-ec", script, "job", data, results];
  const child = Bun.spawn([KISEKI, "run", data, "--results", results, ...ownFiles(), ...options, "--", ...command], {
    cwd: local,
    env: cleanEnvironment(env),
    detached: true,
    stdio: ["ignore", Bun.file(join(local, "stdout")), Bun.file(join(local, "stderr"))],
  });
  const end = (): void => {
    if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid, "SIGKILL");
  };
  onCleanUp({ end, endNow: end });
  const text = (name: string): string => readFileSync(join(local, name), "utf8");
  return {
    data,
    results,
    pid: child.pid,
    ready: () => until(() => existsSync(join(local, "ready")) || child.exitCode !== null, "the command's start"),
    proceed: () => writeFileSync(join(local, "go"), ""),
    /** `left` has the mountpoints that are still mounted or served. */
    async result() {
      const status = await child.exited;
      const left = [data, results].filter((path) => isMounted(path) || mountProcesses(path).length > 0);
      return { status, stdout: text("stdout"), stderr: withoutProgress(text("stderr")), left };
    },
  };
}

const WAIT = "touch ready; until [ -e go ] || [ ! -e ready ]; do sleep 0.05; done";
const SUCCEEDED = { status: 0, stdout: "", stderr: "", left: [] };

test("[JOB-7] one command stages a snapshot and mounts the live tree; the options of the snapshot's mount stay with it", async () => {
  const pidFile = join(tempDirectory("run-"), "pid");
  const ofData = ["--ro", "-o", `subdir=/train,pid_file=${pidFile}`, "--stage", "/"];
  const script = `cat $1/sample $2/train/sample; echo saved > $2/same; ${KISEKI} cache stats --json $1 | grep -o '"path":"/train","state":"complete"'; ${WAIT}`;
  const job = start([...own, ...SNAPSHOT, ...ofData], script, { KISEKI_METRICS: `127.0.0.1:${await freePort()}` });
  await job.ready();
  expect(Number(readFileSync(pidFile, "utf8"))).toBe(findRuntimeEntry(job.data)?.keeper?.pid ?? 0);
  job.proceed();
  const stdout = 'old\nnew\n"path":"/train","state":"complete"\n';
  expect(await job.result()).toEqual({ ...SUCCEEDED, stdout, stderr: "kiseki: staged /train: 1 file, 4 B\n" });
  expect(await stored("datasets", "same")).toBe("saved\n");
});

test("[JOB-7] with a Prolog's variables and a grant, the results go to the writable namespace, and nothing is staged twice", async () => {
  const [grant, cache] = [await withGrant("datasets:ro,climate:rw"), ownCacheArguments()];
  const pool = await runOk(KISEKI, ["stage", "kiseki://datasets@v1/train", "--daemon", ...grant, ...ownFiles(), ...cache]);
  const env = { KISEKI_NAMESPACE: "datasets", KISEKI_SNAPSHOT: "v1", KISEKI_CACHE_POOL_ID: pool.trim() };
  const script = `${KISEKI} mount --replace $2; cat $1/train/sample > $2/granted`;
  expect(await start([...grant, ...cache, "--stage", "/train"], script, env).result()).toEqual(SUCCEEDED);
  expect(await stored("climate", "granted")).toBe("old\n");
});

test("[JOB-9] a job reads one tenant and writes another with its own grant, which is renewed", async () => {
  const grant = await grantOfLab("datasets:ro,optics:rw", "first");
  const options = [...(await withGrant("datasets@v1")), "--tenant", "t", "--stage", "/train", "--results-credentials", grant];
  const script = `${KISEKI} mount --replace $2; ${WAIT}; cat $1/train/sample > $2/renewed; sync $2/renewed`;
  const log = join(tempDirectory("run-log-"), "log");
  const job = start([...options, "--log-file", log], script, { KISEKI_TENANT: "lab", KISEKI_CREDENTIALS: grant });
  await job.ready();
  renameSync(await grantOfLab("datasets:ro,optics:rw"), grant);
  await until(() => readFileSync(log, "utf8").includes("the credentials were renewed"), "the renewal");
  await runOk(KISEKI, ["tenant", "revoke", "lab", ...ofCa(), "--label", "first"]);
  job.proceed();
  expect(await job.result()).toEqual({ ...SUCCEEDED, stderr: "kiseki: staged /train: 1 file, 4 B\n" });
  expect(await stored("optics", "renewed", lab)).toBe("old\n");
});

test.each([
  ["default", []],
  ["optics", ["--results-namespace", "optics"]],
])("[JOB-9] another tenant's credentials write to %s, whatever the variables of the first mount say", async (namespace, choice) => {
  const env = { KISEKI_TENANT: "t", KISEKI_NAMESPACE: "datasets", KISEKI_CREDENTIALS_COMMAND: `cat ${await node.credentials("t")}` };
  const options = ["--data-addr", node.addr, "--snapshot", "v1", "--results-credentials", await node.credentials("lab"), ...choice];
  expect(await start(options, "cat $1/train/sample > $2/chosen", env).result()).toEqual(SUCCEEDED);
  expect(await stored(namespace, "chosen", lab)).toBe("old\n");
});

test("a nested kiseki run still writes the results with a grant, if it names their namespace", async () => {
  const [grant, data, results] = [await withGrant("datasets:ro,climate:rw"), mountpoint(), mountpoint()];
  const inner = ["env", "-u", "KISEKI_SNAPSHOT", KISEKI, "run", results, ...grant, ...ownFiles(), "--namespace", "climate", "--"];
  const command = ["cp", join(data, "train/sample"), join(results, "nested")];
  await runOk(KISEKI, ["run", data, ...grant, ...ownFiles(), "--", ...inner, ...command], {
    env: { KISEKI_NAMESPACE: "datasets", KISEKI_SNAPSHOT: "v1" },
  });
  expect(await stored("climate", "nested")).toBe("old\n");
});

test("[JOB-7] --results-namespace chooses among the writable namespaces; both mounts outlast a signal to the whole job", async () => {
  const options = [...(await withGrant("datasets@v1,climate:rw,default:rw")), "--namespace", "datasets"];
  const ambiguous = {
    status: 2,
    stdout: "",
    stderr: expect.stringMatching(/^kiseki: .*climate, default.* --results-namespace.*\n$/),
    left: [],
  };
  expect(await start(options, "echo ran").result()).toEqual(ambiguous);
  const job = start([...options, "--results-namespace", "default"], `trap : TERM; (trap "" TERM; ${WAIT}); cat $1/train/sample > $2/last`);
  await job.ready();
  const entries = [job.data, job.results].map(findRuntimeEntry);
  for (const pid of [...entries.flatMap((entry) => [entry?.pid, entry?.keeper?.pid]), -job.pid]) process.kill(pid ?? Number.NaN, "SIGTERM");
  job.proceed();
  expect(await job.result()).toEqual(SUCCEEDED);
  expect(await stored("default", "last")).toBe("old\n");
});

test("[JOB-7] if the second mount or the staging fails, the command does not run and nothing stays mounted", async () => {
  const readOnly = await withGrant("datasets:ro");
  const cases: [string[], number, string][] = [
    [readOnly, 4, "can write no namespace"],
    [[...readOnly, "--results-namespace", "datasets"], 4, "namespace datasets: this grant cannot write it"],
    [[...own, "--results-credentials", await grantOfLab("datasets:ro")], 4, "can write no namespace"],
    [[...own, "--results-credentials", await grantOfLab("datasets:rw,default:rw")], 2, "--results-namespace"],
    [[...own, "--results-credentials", join(tempDirectory("run-"), "missing.json")], 1, "missing.json"],
    [[...own, "--stage", "/trian"], 1, "/trian: no such file"],
    [[...own, "--stage", "kiseki://datasets/train"], 2, "expected a path from the root"],
  ];
  for (const [options, status, message] of cases) {
    const result = await start([...options, ...SNAPSHOT], "echo ran").result();
    expect(result).toEqual({ status, stdout: "", stderr: expect.stringContaining(message), left: [] });
  }
});

test("wrong usage mounts nothing, and --mkdir leaves no directory", async () => {
  const parent = tempDirectory("run-");
  const data = join(parent, "data");
  const cases: [string[], string][] = [
    [["--results", data], "overlaps the mountpoint"],
    [["--results", join(data, "results")], "overlaps the mountpoint"],
    [["--results", ""], "not empty"],
    [["--stage", ""], "not empty"],
    [["--results-namespace", "climate"], "needs --results"],
    [["--results-credentials", "job.json"], "needs --results"],
    [["--results", join(parent, "results"), "--results-credentials", ""], "not empty"],
  ];
  for (const [options, message] of cases) {
    const result = await kiseki(["run", "--mkdir", data, ...own, ...options, "--", "echo", "ran"]);
    expect(result).toMatchObject({ status: 2, stdout: "", stderr: expect.stringContaining(message) });
    expect(readdirSync(parent)).toEqual([]);
  }
});

test.each(["data", "results"] as const)(
  "[JOB-7] if the mount for the %s has died, the status is 125 and the other mount ends",
  async (which) => {
    const job = start([...own, ...SNAPSHOT], `echo saved > $2/without-${which}; ${WAIT}`);
    await job.ready();
    await untilDead(killClient(job[which]));
    job.proceed();
    const stderr = expect.stringMatching(new RegExp(`^kiseki: ${job[which]}: .*exit status was 0\\)\\n$`));
    expect(await job.result()).toEqual({ ...SUCCEEDED, status: 125, stderr });
    if (which === "data") expect(await stored("datasets", "without-data")).toBe("saved\n");
  },
);

test("[JOB-7, JOB-11] a process that outlasts --linger gives 125, and keeps both mounts", async () => {
  const job = start([...own, ...SNAPSHOT, "--linger", "0s"], `(${WAIT}) &`);
  const stderr = expect.stringContaining(`${job.results}: flushed; still mounted`);
  expect(await job.result()).toMatchObject({ status: 125, stderr });
  job.proceed();
  for (const path of [job.data, job.results]) await runOk(KISEKI, ["umount", path]);
});
