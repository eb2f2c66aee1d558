/** A whole site in one tenant: one project's work must not multiply the requests of the others, nor those on the login node. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { createNamespace } from "#client/admin/create-namespace.ts";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { freePort } from "../support/free-port.ts";
import { allowWarnings, cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";
import { py } from "../support/posix/posix.ts";

const TIMEOUT_MS = 1_800_000;
const SMALL_MOUNT = ["--cache-l2-max", "0", "-o", "transfer_workers=1"];
const BUSY = ["p1", "p2", "p3"];
/** The project that a user of the login node works in. */
const INTERACTIVE = "p4";
const NOISY = "p0";
const NOISY_FILES = 10_000;
const SPARE_INODES = 1_200;

afterEach(cleanUp);

/** Needs few requests only while it has write-behind in its directory, and leases on the files of its earlier steps. */
const JOB_STEP = py`
  import os, sys
  directory, step = sys.argv[1:]
  os.makedirs(directory, exist_ok=True)
  for i in range(150):
      with open(f"{directory}/{step}-{i}", "w") as file: file.write(f"{step}-{i}")
  for name in os.listdir(directory):
      with open(f"{directory}/{name}") as file: assert file.read() == name
  with open(f"{directory}.log", "ab", 0) as log:
      for i in range(3):
          log.write(b"x" * 100)
          os.fsync(log.fileno())
`;

const CREATE_TREE = py`
  import os, sys
  for i in range(int(sys.argv[2])):
      if i % 1000 == 0: os.makedirs(f"{sys.argv[1]}/{i // 1000}")
      os.mknod(f"{sys.argv[1]}/{i // 1000}/{i}")
`;

/** Creates files of one size until a call fails, and prints the error. */
const FILL = py`
  import errno, itertools, os, sys
  os.mkdir(sys.argv[1])
  try:
      for i in itertools.count():
          with open(f"{sys.argv[1]}/{i}", "wb", 0) as file: file.write(os.urandom(int(sys.argv[2])))
  except OSError as error: print(errno.errorcode[error.errno])
`;

const runLong = (command: string, ...args: string[]): Promise<string> => runOk(command, args, { timeoutMs: TIMEOUT_MS });
const python = (script: string, ...args: string[]): Promise<string> => runLong("python3", "-c", script, ...args);

async function createProjects(node: TestNode, count: number): Promise<void> {
  const file = await node.credentials("t");
  const { kek } = await readCredentialsFile(file, async () => "");
  await forEachConcurrently(Array(count).keys(), 4, async (i) => {
    const client = await connect(node.addr, identityIn(file));
    await createNamespace(client, kek, `p${i}`, { root: { uid: 0, gid: 0, mode: 0o755 } });
    await client.close();
  });
}

async function mountProject(node: TestNode, namespace: string): Promise<TestMount> {
  const { file } = await issueGrantFile(node, await node.credentials("t"), "--namespace", namespace);
  return await TestMount.mount({ addr: node.addr, credentials: async () => file }, { namespace, args: SMALL_MOUNT });
}

/** The requests so far of the mount that serves a project. The login mount names no namespace. */
async function requestsOf(admin: NodeClient, project: string): Promise<number> {
  const { clients } = (await admin.call("clientList", { all: false })).response;
  return clients.find(({ kind, namespaces }) => kind === "mount" && (namespaces[0] ?? INTERACTIVE) === project).requests;
}

/** Runs a step of every job during each piece of `noise`, and returns the requests of each project's steps. */
async function runJobs(
  admin: NodeClient,
  paths: Map<string, string>,
  name: string,
  noise: (() => unknown)[],
): Promise<Map<string, number>> {
  const counts = new Map<string, number>();
  for (const [step, piece] of noise.entries()) {
    const steps = Array.from(paths, async ([project, path]) => {
      const before = await requestsOf(admin, project);
      await python(JOB_STEP, join(path, name), String(step));
      counts.set(project, (counts.get(project) ?? 0) + (await requestsOf(admin, project)) - before);
    });
    await Promise.all([piece(), ...steps]);
  }
  return counts;
}

beforeEach(() => allowWarnings("EDQUOT"));

test.each([100, 1_000])(
  "[NODE-8, NODE-14] among %i projects, one that walks, deletes, fills its quota and takes snapshots at most doubles the others' requests",
  async (count) => {
    const metricsPort = await freePort();
    const node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`, "--gc-grace", "2s"] });
    const credentials = await node.credentials("t");
    const asTenant = ["--data-addr", node.addr, "--credentials", credentials];
    const limit = (...args: string[]) =>
      runLong(KISEKI, "tenant", "limit", "t", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki"), ...args);
    await createProjects(node, count);
    await limit("--bytes", "1T");
    const paths = new Map<string, string>();
    for (const project of BUSY) {
      await limit("--namespace", project, "--bytes", "10G");
      paths.set(project, (await mountProject(node, project)).path);
    }
    const noisy = await mountProject(node, NOISY);
    await python(CREATE_TREE, join(noisy.path, "tree"), String(NOISY_FILES));
    const walkers = [await mountProject(node, NOISY), await mountProject(node, NOISY)];
    const login = await TestMount.mount(node, { namespace: "all", args: SMALL_MOUNT });
    paths.set(INTERACTIVE, join(login.path, INTERACTIVE));
    const admin = await connect(node.addr, identityIn(credentials));

    const fill = async (name: string, fileBytes: number) =>
      expect(await python(FILL, join(noisy.path, name), String(fileBytes))).toBe("EDQUOT\n");
    const remove = (name: string) => runLong("rm", "-r", join(noisy.path, name));
    const snapshot = (verb: string, name: string) => runLong(KISEKI, "snapshot", verb, `kiseki://${NOISY}`, name, ...asTenant);
    const noise = [
      () => limit("--namespace", NOISY, "--bytes", "64M", "--inodes", String(NOISY_FILES + SPARE_INODES)),
      () => Promise.all([...walkers.map(({ path }) => path), join(login.path, NOISY)].map((path) => runLong("find", path, "-size", "+1G"))),
      () => fill("small", 0),
      () => snapshot("create", "first"),
      () => remove("small"),
      () => snapshot("create", "second"),
      () => fill("large", 1 << 20),
      () => remove("large"),
      () => runLong(KISEKI, "quota", ...asTenant),
      () => snapshot("delete", "first"),
      () => remove("tree/0"),
      async () => expect(sampleOf(await scrape(metricsPort), 'kiseki_node_namespaces{tenant="t"}')).toBe(count + 1),
    ];
    const alone = await runJobs(
      admin,
      paths,
      "alone",
      noise.map(() => () => undefined),
    );
    const beside = await runJobs(admin, paths, "beside", noise);
    for (const project of paths.keys())
      console.log(`${count} projects, ${project}: ${alone.get(project)} requests alone, ${beside.get(project)} with the neighbour`);
    for (const [project, requests] of alone) expect(beside.get(project)).toBeLessThanOrEqual(2 * requests);
  },
  TIMEOUT_MS,
);
