/** The snapshots, grants, revocations, quota and trash that 0.3.0 to 0.9.0 stored, and the many grants of later formats, on a single node and in a cluster. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { describeMounted, Fixture, isFile } from "../fixtures/fixture.ts";
import { mountpoint } from "../support/cli.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterEach(cleanUp);

const startNode = async (fixture: Fixture): Promise<string> => (await TestNode.start({ dataDir: fixture.path("data") })).addr;
const startCluster = (fixture: Fixture): Promise<string> => fixture.startCluster();

/** 0.7.0 wrote the same formats as 0.8.0. */
const LONG_ARCHIVES = [
  ["b296cb5", "data/pki", startNode],
  ["b296cb5-cluster", "a/pki", startCluster],
] as const;

// A fixture's cluster is restored from its backup.
beforeEach(() => allowWarnings("this metadata was restored or copied"));

test.each([
  ["9cc5e22", "data/pki", startNode],
  ["9cc5e22-cluster", "a/pki", startCluster],
  ["01afa83", "data/pki", startNode],
  ["01afa83-cluster", "a/pki", startCluster],
  ["570f43d", "data/pki", startNode],
  ["570f43d-cluster", "a/pki", startCluster],
  ["0790f0e", "data/pki", startNode],
  ["0790f0e-cluster", "a/pki", startCluster],
  ...(IS_LONG ? LONG_ARCHIVES : []),
  ["33b4492", "data/pki", startNode],
  ["33b4492-cluster", "a/pki", startCluster],
  ["b89ec4c", "data/pki", startNode],
  ["b89ec4c-cluster", "a/pki", startCluster],
  ["6b1f529", "data/pki", startNode],
  ["6b1f529-cluster", "a/pki", startCluster],
] as const)("the projects of %s open, and its revocation holds", async (archive, pki, start) => {
  const fixture = await Fixture.unpack(archive);
  const addr = await start(fixture);
  const point = mountpoint();
  const files = ["--cache-dir", fixture.path("cache"), "--log-file", fixture.path("mount.log")];
  const mount = (holder: string, ...options: string[]) => ["mount", point, ...fixture.connection(addr, holder), ...files, ...options];
  const treeOf = async (holder: string, ...options: string[]) => {
    await runOk(KISEKI, mount(holder, ...options));
    const tree = await describeMounted(point);
    await runOk(KISEKI, ["umount", point]);
    return tree;
  };

  expect(await treeOf("acme", "--namespace", "renamed")).toEqual(fixture.expectedTree("acme", "scratch"));
  expect(await treeOf("reader")).toEqual(fixture.expectedTree("acme", "filled"));
  expect(await treeOf("job", "--namespace", "scratch")).toEqual(fixture.expectedTree("acme", "scratch"));
  expect(await treeOf("job", "--namespace", "default", "-o", "snapshot=granted")).toEqual(fixture.expectedTree("acme", "granted"));

  const refused = await run(KISEKI, mount("revoked"));
  expect(refused.stderr).toContain("revoked");
  expect(refused.status).not.toBe(0);
  const grants = await runOk(KISEKI, ["tenant", "grants", "acme", "--ca", fixture.path(pki), "--data-addr", addr, "--json"]);
  const states = grants
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  expect(Object.fromEntries(states.map(({ label, revoked }) => [label, revoked]))).toEqual({
    job: false,
    reader: false,
    revoked: true,
  });

  await runOk(KISEKI, mount("job", "--namespace", "default"));
  const { perNamespace } = JSON.parse(await runOk(KISEKI, ["quota", point, "--json"]));
  expect(perNamespace).toMatchObject([{ namespace: "default", bytes: { limit: 2 ** 30 }, inodes: { limit: 1_000 } }]);
  await runOk(KISEKI, ["umount", point]);
  await runOk(KISEKI, mount("acme"));
  expect(await describeMounted(point)).toEqual(fixture.expectedTree("acme"));
  expect(fixture.expectedTrash("acme")).toHaveLength(5);
  expect((await describeMounted(`${point}/.kiseki/trash`)).filter(isFile)).toEqual(fixture.expectedTrash("acme"));
  const restore = `
    cd later
    "$0" trash restore tree; seq 90000 | cmp - tree/inner/large; seq 10 | cmp - tree/small
    "$0" trash restore replaced --to older; seq 20 | cmp - older; seq 30 | cmp - replaced`;
  await runOk("bash", ["-ec", restore, KISEKI], { cwd: point });
  expect(await runOk(KISEKI, ["fsck", point, "--data"])).toContain("all is well");
  await runOk(KISEKI, ["umount", point]);
});

test.each([
  ["format-5", "data/pki", startNode],
  ["format-6-cluster", "b/pki", startCluster],
] as const)("the grants, revocations and holds of %s are in force", async (archive, pki, start) => {
  const fixture = await Fixture.unpack(archive);
  const addr = await start(fixture);
  const listed = (await runOk(KISEKI, ["tenant", "grants", "acme", "--ca", fixture.path(pki)])).trimEnd().split("\n");
  expect([listed.length, listed.filter((line) => !line.endsWith("\trevoked")).map((line) => line.split("\t").at(-1))]).toEqual([
    1_102,
    ["job"],
  ]);
  await expect(connect(addr, identityIn(fixture.path("revoked.json")))).rejects.toThrow("revoked");
  expect(await fixture.tree(addr, "acme")).toEqual(fixture.expectedTree("acme"));
  await (await connect(addr, identityIn(fixture.path("job.json")))).close();
  const deletion = await run(KISEKI, ["snapshot", "delete", "held", "--namespace", "default", ...fixture.connection(addr, "acme")]);
  expect(deletion).toMatchObject({ status: 1, stderr: expect.stringContaining("snapshot held is held") });
});

test("format-7-cluster opens with the replaced key, and refuses the former CA and key", async () => {
  const fixture = await Fixture.unpack("format-7-cluster");
  const addr = await fixture.startCluster();
  expect(await fixture.tree(addr, "acme")).toEqual(fixture.expectedTree("acme"));
  await expect(connect(addr, identityIn(fixture.path("former-ca.json")))).rejects.toThrow("CA was replaced");
  await expect(connect(addr, identityIn(fixture.path("former-key.json")))).rejects.toThrow("revoked");
});
