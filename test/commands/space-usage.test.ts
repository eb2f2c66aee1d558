/** Who uses the space: namespace list -l, kiseki quota on a shared mount, and what kiseki run says at a full quota. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { namespaceUsage } from "#client/admin/namespace-usage.ts";
import { readCredentialsFile } from "#client/crypto/credentials.ts";
import { parseAddresses } from "#common/config/syntax/address.ts";
import { createLogger } from "#common/log.ts";
import { kiseki, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { allowWarnings, cleanUp, isMounted, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";
import { ALICE, BOB, CAROL, mountForUsers, PROJECT_GID, ROOT, runOkAs, type TestUser } from "../support/posix/users.ts";
import { withoutProgress } from "../support/progress.ts";

const MIB = 1 << 20;

let node: TestNode;
let credentials: string;

const ok = (args: string[], file = credentials): Promise<string> =>
  runOk(KISEKI, [...args, "--data-addr", node.addr, "--credentials", file]);
const create = (name: string, ...options: string[]): Promise<string> =>
  ok(["namespace", "create", name, "--ca", join(node.dataDir, "pki"), ...options]);
const jsonLines = (text: string) => text.split("\n").flatMap((line) => (line === "" ? [] : [JSON.parse(line)]));
const listed = async (file = credentials) => jsonLines(await ok(["namespace", "list", "-l", "--json"], file));
const grantFor = async (...options: string[]): Promise<string> => (await issueGrantFile(node, credentials, ...options)).file;

beforeAll(async () => {
  node = await TestNode.start();
  credentials = await node.credentials("t");
  await create("first", "--bytes", "1G", "--inodes", "1000");
  await create("free");
  await using mount = await mountForUsers(node, "trash_days=7", { namespace: "first,free" });
  await runOkAs(
    ROOT,
    mount.path,
    `fill() { head -c $2 /dev/urandom > $1; sync $1; }
    fill free/kept 3M; fill first/old 2M; kiseki snapshot create first january; fill first/old 1M; fill first/gone 4M; rm first/gone`,
  );
  await mount.unmount();
  await ok(["namespace", "rename", "first", "project"]);
});
afterAll(cleanUp);

test("[QUOTA-6] namespace list -l shows every namespace, with the figures of kiseki quota, also after a restart", async () => {
  const [unused, free, project] = await listed();
  const nothing = { snapshots: { count: 0, bytes: 0 }, trash: { bytes: 0 } };
  expect(unused).toEqual({ name: "default", bytes: { used: 0, limit: null }, inodes: { used: 0, limit: null }, ...nothing });
  expect(free).toEqual({ name: "free", bytes: { used: free.bytes.used, limit: null }, inodes: { used: 2, limit: null }, ...nothing });
  expect(free.bytes.used).toBeWithin(3 * MIB, 3.1 * MIB);
  const [{ bytes, inodes, snapshots }] = JSON.parse(await ok(["quota", "--json"])).perNamespace;
  expect(project).toEqual({ name: "project", bytes, inodes, snapshots: { count: 1, ...snapshots }, trash: { bytes: 4 * MIB } });
  await node.restart();
  expect(await listed()).toEqual([unused, free, project]);
  expect((await ok(["namespace", "list", "-l"])).replaceAll(/ {2,}/g, "|").split("\n")).toEqual([
    "NAMESPACE|BYTES|LIMIT|INODES|LIMIT|SNAPSHOTS|IN SNAPSHOTS|IN THE TRASH",
    "default|0 B|-|0|-|0|0 B|0 B",
    "free|3.0 MiB|-|2|-|0|0 B|0 B",
    `project|7.0 MiB|1.0 GiB|${inodes.used}|1,000|1|2.0 MiB|4.0 MiB`,
    "",
  ]);
});

test("[QUOTA-6] the node tells a grant only about its namespaces, and a snapshot's grant cannot count the trash", async () => {
  const grant = await grantFor("--namespace", "project:ro");
  expect(await listed(grant)).toEqual((await listed()).filter(({ name }) => name === "project"));
  await using client = await connect(node.addr, identityIn(grant));
  expect((await client.call("namespaceUsage", {})).response.namespaces.map(({ ns }) => ns)).toEqual(["first"]);
  const args = ["namespace", "list", "-l", "--data-addr", node.addr, "--credentials", await grantFor("--namespace", "project@january")];
  expect(await kiseki(args)).toEqual({
    status: 0,
    stdout: expect.stringMatching(/\nproject +7\.0 MiB .* unknown\n$/),
    stderr: expect.stringMatching(/^kiseki: the trash of 1 namespace is unreadable.*\n$/),
  });
});

test("[QUOTA-6] a trash that is not counted in time is unknown", async () => {
  const tool = { dataAddresses: parseAddresses(node.addr), log: createLogger("fatal"), memoryBytes: 32 * MIB };
  // The count of a trash takes at least five round trips, one after the other.
  const found = await namespaceUsage({ ...tool, credentials: await readCredentialsFile(credentials, async () => "") }, 0);
  expect(found.find(({ name }) => name === "project")).toMatchObject({ bytes: { limit: 1024 * MIB }, trash: { bytes: null } });
});

test("status names a mounted snapshot, for the tenant's credentials and for a grant", async () => {
  const withGrant = async (namespace: string, scope: string, ...args: string[]): Promise<TestMount> => {
    const grant = await grantFor("--namespace", scope);
    return await TestMount.mount({ addr: node.addr, credentials: async () => grant }, { namespace, args });
  };
  const cases: [() => Promise<TestMount>, string, string[]][] = [
    [() => TestMount.mount(node, { namespace: "project", args: ["-o", "snapshot=january"] }), "namespace project@january", ["project"]],
    [() => withGrant("project", "project", "-o", "snapshot=january"), "namespace project@january", ["project"]],
    [() => withGrant("project,free", "project@january,free"), "namespaces project@january, free", ["project", "free"]],
  ];
  for (const [open, line, namespaces] of cases) {
    await using mount = await open();
    expect(await runOk(KISEKI, ["status", mount.path])).toContain(`t, ${line}\n`);
    const told = JSON.parse(await runOk(KISEKI, ["status", mount.path, "--json"]));
    expect([told.namespaces, told.snapshots]).toEqual([namespaces, { project: "january" }]);
  }
});

test("[QUOTA-7] on a shared mount, kiseki quota shows a user the namespaces that the kernel lets them enter", async () => {
  const home = (name: string, { uid }: TestUser) => create(name, "--owner", `${uid}:${uid}`, "--mode", "700", "--bytes", "1G");
  await home("home-alice", ALICE);
  await create("team", "--owner", `0:${PROJECT_GID}`, "--mode", "2770", "--bytes", "1G");
  await using mount = await mountForUsers(node, "allow_other,acl,trash_days=7", { namespace: "all" });
  await using withoutAcls = await mountForUsers(node, "allow_other", { namespace: "home-alice,team" });
  await using single = await mountForUsers(node, "allow_other", { namespace: "team" });
  await runOkAs(ALICE, mount.path, `cd home-alice; setfacl -m u:${CAROL.uid}:x .; head -c 1M /dev/urandom > f; sync f; rm f`);
  await home("home-bob", BOB);
  const quotaOf = async (user: TestUser, { path }: TestMount) => JSON.parse(await runOkAs(user, path, "kiseki quota . --json"));
  const seen = async (user: TestUser, at = mount): Promise<string[]> =>
    ((await quotaOf(user, at)).perNamespace ?? []).map(({ namespace }) => namespace).sort();
  expect(await seen(BOB)).toEqual(["home-bob", "project", "team"]);
  expect(await seen(ALICE)).toEqual(["home-alice", "project", "team"]);
  expect(await seen(CAROL)).toEqual(["home-alice", "project"]);
  expect(await seen(ROOT)).toEqual(["home-alice", "home-bob", "project", "team"]);
  expect(await seen(CAROL, withoutAcls)).toEqual([]);
  await runOkAs(CAROL, "/", `cd ${mount.path}/home-alice; ! cd ${withoutAcls.path}/home-alice`);
  expect(await seen(ALICE, single)).toEqual(["team"]);
  expect(await runOkAs(BOB, mount.path, "kiseki quota .; kiseki quota . --json")).not.toContain("alice");
  expect([(await quotaOf(ALICE, mount)).trash.bytes, (await quotaOf(BOB, mount)).trash.bytes]).toEqual([5 * MIB, 4 * MIB]);
});

test("[QUOTA-8] kiseki run reports writes that a quota has refused, however the command ends, and only those of this run", async () => {
  allowWarnings("EDQUOT", "quota");
  await create("small", "--bytes", "4M", "--inodes", "20");
  const grant = await grantFor("--namespace", "small");
  const program = join(tempDirectory("program-"), "mapped.py");
  // No call fails: the refusal of a page fault raises SIGBUS.
  const lines = ["import mmap, os", "with open('f', 'w+b') as f:", "  f.truncate(16 << 20)", "  m = mmap.mmap(f.fileno(), 0)"];
  writeFileSync(program, [...lines, "  m.write(os.urandom(16 << 20))", "  m.close()"].join("\n"));
  const job = async (script: string) => {
    const path = mountpoint();
    const options = ["--data-addr", node.addr, "--credentials", grant, "--log-file", `${path}.log`, ...ownCacheArguments()];
    const { status, stderr } = await kiseki(["run", path, ...options, "--", "sh", "-c", `exec 2> /dev/null; cd ${path}; ${script}`]);
    if (isMounted(path)) await runOk(KISEKI, ["umount", path]);
    return { status, stderr: withoutProgress(stderr).replace(path, "MOUNT") };
  };
  const stderr =
    "kiseki: MOUNT: writes were refused, because a quota was full; see kiseki quota, and free space or ask for a higher limit\n";
  expect(await job("head -c 8M /dev/urandom > f")).toEqual({ status: 1, stderr });
  expect(await job("cksum f; exit 3")).toEqual({ status: 3, stderr: "" });
  expect(await job("rm f; touch $(seq 30); rm *")).toEqual({ status: 0, stderr });
  expect(await job(`python3 ${program}`)).toEqual({ status: 135, stderr });
});
