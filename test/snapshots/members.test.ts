/** Members create and delete snapshots with a grant, and cannot harm the administrator's, even with a modified client. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { createSnapshot, holdSnapshot, snapshotsOf } from "#client/admin/snapshots.ts";
import { SNAPSHOTS_MAX } from "#common/protocol/model/snapshots.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { kiseki } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { grantsOf, type IssuedGrant, issueGrantFile } from "../support/node/grants.ts";
import { auditLogOf, connect, identityIn, outcomeOf } from "../support/node/modified-client.ts";
import { sh, snapshot } from "./support.ts";

afterAll(cleanUp);

let node: TestNode;
let own: string;
let admin: NodeClient;
let alice: IssuedGrant;
let member: NodeClient;

const WRITABLE = ["versions", "guarded", "series", "pinned", "full", "many"];
const as = (file: string): string[] => ["--data-addr", node.addr, "--credentials", file];
const argumentsOf = (file: string, ns: string, line: string): string[] => ["snapshot", ...line.split(" "), "--namespace", ns, ...as(file)];
const command = (file: string, ns: string, line: string): Promise<string> => runOk(KISEKI, argumentsOf(file, ns, line));
/** Each snapshot's name, followed by the label of its grant. */
const listed = async (ns: string): Promise<string[]> =>
  (await snapshotsOf(admin, ns)).map(({ name, creator }) => (creator === undefined ? name : `${name} ${creator.label}`));
const refusal = (status: number, text: string) => ({ status, stdout: "", stderr: expect.stringContaining(text) });

beforeAll(async () => {
  node = await TestNode.start();
  own = await node.credentials("t");
  admin = await connect(node.addr, identityIn(own));
  for (const name of [...WRITABLE, "library", "secret"]) await runOk(KISEKI, ["namespace", "create", name, ...as(own)]);
  alice = await issueGrantFile(node, own, "--namespace", `${WRITABLE},library:ro`, "--snapshots", "--label", "alice");
  member = await connect(node.addr, identityIn(alice.file));
});

test("[SNAP-13, SNAP-16] a member creates, restores and deletes versions, and the list and the audit log name the grant", async () => {
  await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => alice.file }, { namespace: "versions" });
  await sh(mount, "echo one > data");
  await command(own, "versions", "create base");
  await snapshot("create", mount, "v1");
  await sh(mount, "echo two > data");
  const { undo } = JSON.parse(await snapshot("restore", mount, "v1", "--json"));
  expect(await sh(mount, `cat data .kiseki/snapshots/{v1,${undo}}/data`)).toBe("one\none\ntwo\n");
  expect(await snapshot("list", mount)).toMatch(/CREATOR\nbase .* administrator\nv1 .* grant:alice\nbefore-restore-.* grant:alice\n$/);

  const [base, v1] = (await snapshot("list", mount, "--json")).split("\n", 2).map((line) => JSON.parse(line));
  expect([base.creator, v1.creator]).toEqual([{ role: "administrator" }, { role: "grant", serial: alice.serial, label: "alice" }]);
  const bob = await issueGrantFile(node, own, "--namespace", "versions", "--snapshots");
  await command(bob.file, "versions", "delete v1");
  await snapshot("delete", mount, undo, "--force");
  expect(await listed("versions")).toEqual(["base"]);
  const logged = auditLogOf(node).filter(({ action, who }) => action.startsWith("snapshot") && who.role === "grant");
  expect(logged).toMatchObject([
    { who: { serial: alice.serial, label: "alice" }, action: "snapshotCreate", details: { name: "v1", id: v1.id }, outcome: "ok" },
    { who: { serial: alice.serial }, action: "snapshotCreate", details: { name: undo }, outcome: "ok" },
    { who: { serial: bob.serial }, action: "snapshotExpire", details: { ids: [v1.id] }, outcome: "ok" },
    { who: { serial: alice.serial }, action: "snapshotDelete", outcome: "ok" },
  ]);
  expect(await grantsOf(node.dataDir)).toContain("\talice\t--snapshots\n");
  await mount.unmount();
});

test("[SNAP-13] only a grant with the right changes snapshots, and only in its read-write namespaces", async () => {
  const changes = async (client: NodeClient, ns: string, id: number): Promise<string[]> => [
    await outcomeOf(createSnapshot(client, ns, "new")),
    await outcomeOf(client.call("snapshotDelete", { ns, id })),
    await outcomeOf(client.call("snapshotExpire", { ns, ids: [id] })),
  ];
  const issuer = join(tempDirectory(), "issuer.json");
  await runOk(KISEKI, ["tenant", "issuer", "t", "--ca", join(node.dataDir, "pki"), "--credentials", own, "--out", issuer]);
  const issuing = (...options: string[]): string[] => ["tenant", "grant", "t", ...as(issuer), "--expires", "1h", ...options];
  const issued = async (...options: string[]): Promise<NodeClient> => {
    const file = join(tempDirectory(), "grant.json");
    await runOk(KISEKI, issuing("--namespace", "library,secret", "--out", file, ...options));
    return await connect(node.addr, identityIn(file));
  };
  const [plain, allowed] = [await issued(), await issued("--snapshots", "--label", "administrator")];
  for (const [client, ns, outcome] of [
    [plain, "library", "not_authorized"],
    [member, "library", "not_authorized"],
    [member, "secret", "not_found"],
  ] as const) {
    const { id } = await createSnapshot(allowed, ns, "v1");
    expect(await changes(client, ns, id)).toEqual([outcome, outcome, outcome]);
    expect(await command(own, ns, "list")).toMatch(/CREATOR\nv1 .* grant:administrator\n$/);
    await allowed.call("snapshotDelete", { ns, id });
  }
  const wanted = { publicKey: new Uint8Array(91), label: "", lifetimeMs: 60_000, namespaces: [], allowsSnapshots: true };
  expect(await outcomeOf(member.call("grantIssue", wanted))).toBe("not_authorized");
  const readOnly = issuing("--namespace", "library:ro", "--snapshots", "--out", "-");
  expect(await kiseki(readOnly)).toMatchObject(refusal(2, "--snapshots needs a read-write namespace"));
});

test("[SNAP-14] a modified client neither deletes nor replaces the administrator's snapshot, and changes no hold", async () => {
  const ns = "guarded";
  const { id } = (await admin.call("snapshotCreate", { ns, name: "base", token: 1 })).response.snapshot;
  const create = async (name: string) => (await member.call("snapshotCreate", { ns, name, token: 1, isRotation: true })).response.snapshot;
  const held = await create("paper");
  expect(await create("paper")).toEqual(held);
  await holdSnapshot(admin, ns, held.id, "paper");
  for (const [request, outcome] of [
    [() => member.call("snapshotDelete", { ns, id }), "not_authorized"],
    [() => member.call("snapshotExpire", { ns, ids: [id] }), "not_authorized"],
    [() => create("base"), "exists"],
    [() => holdSnapshot(member, ns, id, "mine"), "not_authorized"],
    [() => member.call("snapshotHold", { ns, id: held.id, tag: "paper", isHeld: false }), "not_authorized"],
    [() => member.call("snapshotDelete", { ns, id: held.id }), "bad_request"],
    [() => admin.call("snapshotCreate", { ns, name: "paper", token: 1 }), "exists"],
    [() => createSnapshot(admin, ns, "paper", true), "exists"],
  ] as const)
    expect(await outcomeOf(request()), String(request)).toBe(outcome);
  expect(await kiseki(argumentsOf(alice.file, ns, "delete base --force"))).toMatchObject(refusal(4, "base is the administrator's"));
  expect(await listed(ns)).toEqual(["base", "paper alice"]);
});

test("[SNAP-15] each side's --keep counts only its own snapshots, and the administrator's gets a name that a member has taken", async () => {
  const ns = "series";
  await command(own, ns, "create night-1 --keep 2");
  for (const name of ["night-2", "night-7", "night-8"]) await createSnapshot(member, ns, name);
  const warning = expect.stringMatching(/^kiseki: warning: a member's snapshot night-2 is now called grant-[0-9a-f]{12}-night-2;/);
  expect(await kiseki(argumentsOf(own, ns, "create night-2 --keep 2"))).toMatchObject({ status: 0, stderr: warning });
  const displaced = expect.stringMatching(/^grant-[0-9a-f]{12}-night-2 alice$/);
  expect(await listed(ns)).toEqual(["night-1", displaced, "night-7 alice", "night-8 alice", "night-2"]);
  await command(alice.file, ns, "create night-9 --keep 2");
  expect(await listed(ns)).toEqual(["night-1", displaced, "night-8 alice", "night-2", "night-9 alice"]);
  const fallback = (await snapshotsOf(admin, ns))[1].name;
  expect(await outcomeOf(createSnapshot(member, ns, fallback))).toBe("exists");
  await command(own, ns, "create night-3 --keep 1");
  expect(await listed(ns)).toEqual(["night-2 alice", "night-8 alice", "night-9 alice", "night-3"]);

  const longest = "2027-01-01T000000Z".padStart(128, "d");
  for (const client of [member, admin]) await createSnapshot(client, ns, longest);
  expect((await listed(ns)).slice(-2)).toEqual([expect.stringMatching(/^grant-\S{122} alice$/), longest]);
});

test("[SNAP-15] a job's grant still mounts a member's snapshot whose name the administrator has taken", async () => {
  const namespace = "pinned";
  await using live = await TestMount.mount({ addr: node.addr, credentials: async () => alice.file }, { namespace });
  await sh(live, "echo one > data");
  await snapshot("create", live, "v1");
  const job = await issueGrantFile(node, own, "--namespace", "pinned@v1");
  await sh(live, "echo two > data");
  await live.unmount();
  await command(own, namespace, "create v1 --keep 1");
  await using pinned = await TestMount.mount({ addr: node.addr, credentials: async () => job.file }, { namespace });
  expect(await sh(pinned, "cat data")).toBe("one\n");
  await pinned.unmount();
});

test("[SNAP-13, SNAP-15] a member's snapshot counts towards the quota, and a full one stops all but the administrator's --keep", async () => {
  const ns = "full";
  await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => alice.file }, { namespace: ns });
  await sh(mount, "head -c 3M /dev/urandom > data");
  await snapshot("create", mount, "v1");
  await sh(mount, "rm data");
  await mount.unmount();
  const ca = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", ns, "--bytes", "1M", ...ca]);
  expect(await kiseki(argumentsOf(alice.file, ns, "create v2 --keep 1"))).toMatchObject(refusal(1, "namespace full exceeds its quota"));
  for (const day of [1, 2]) await command(own, ns, `create daily-${day} --keep 1`);
  expect(await listed(ns)).toEqual(["v1 alice", "daily-2"]);
});

test("[SNAP-15] members that have used up their snapshots leave the administrator all of its own", async () => {
  const ns = "many";
  for (let i = 0; i < SNAPSHOTS_MAX.grants; i++) await createSnapshot(member, ns, `m${i}`);
  expect(await kiseki(argumentsOf(alice.file, ns, "create more"))).toMatchObject(refusal(1, "at most 256 snapshots of grants"));
  expect(await kiseki(argumentsOf(alice.file, ns, "create --keep 256"))).toMatchObject(refusal(2, "from 1 to 255"));
  for (let i = 1; i < SNAPSHOTS_MAX.administrator; i++) await createSnapshot(admin, ns, `a${i}`);
  expect(await command(own, ns, "create a1024 --keep 1023")).toEndWith("kiseki: deleted snapshot a1\n");
  await createSnapshot(admin, ns, "last");
  expect(await outcomeOf(createSnapshot(admin, ns, "more"))).toBe("bad_request");
  await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => alice.file }, { namespace: ns });
  expect(await sh(mount, "ls -f .kiseki/snapshots | grep -vc '^[.]'")).toBe("1280\n");
  await mount.unmount();
});
