/** Input as people type and save it, through the real binary: it is understood or refused, never misread. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Fixture } from "../fixtures/fixture.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

let node: TestNode;
let directory: string;
beforeAll(async () => {
  node = await TestNode.start();
  directory = tempDirectory("edited-");
});
afterAll(cleanUp);

const pki = (): string => join(node.dataDir, "pki");
const windows = (text: string): string => `\uFEFF${text.replaceAll("\n", "\r\n")}`;

function privateFile(name: string, content: string | Uint8Array): string {
  const path = join(directory, name);
  writeFileSync(path, content, { mode: 0o600 });
  return path;
}

async function createTenant(name: string, passphrase: string | Uint8Array): Promise<string> {
  const out = join(directory, `${name}.json`);
  await runOk(KISEKI, ["tenant", "create", name, "--ca", pki(), "--out", out, "--passphrase-file", privateFile("passphrase", passphrase)]);
  return out;
}

function open(credentials: string, passphrase: string | Uint8Array, { addr } = node): ReturnType<typeof run> {
  const secrets = ["--credentials", credentials, "--passphrase-file", privateFile("passphrase", passphrase)];
  return run(KISEKI, ["namespace", "list", "--data-addr", addr, ...secrets]);
}

const BINARY = Buffer.from("819ffec0", "hex");
const OTHER_BINARY = Buffer.from("ffffffff", "hex");
const OPENED = { status: 0, stderr: "" };
const REFUSED = { status: 1, stderr: expect.stringContaining("wrong passphrase") };

test("[CRED-3] random bytes with a line feed cannot be set as a passphrase, but open the file that has them", async () => {
  const random = Buffer.from("810a9ffec0", "hex");
  const credentials = await createTenant("cut", random.subarray(0, 1));
  expect(await open(credentials, random)).toMatchObject(OPENED);
  const [file, out] = [privateFile("random", random), join(directory, "refused.json")];
  for (const args of [
    ["create", "random", "--ca", pki(), "--out", out],
    ["passphrase", credentials, "--new-passphrase-file", file],
    ["replace-key", "cut", "--ca", pki(), "--credentials", credentials, "--out", out],
  ])
    expect(await run(KISEKI, ["tenant", ...args, "--passphrase-file", file])).toMatchObject({
      status: 1,
      stderr: expect.stringContaining("encode random bytes with base64"),
    });
  expect(await Bun.file(out).exists()).toBeFalse();
});

test("credentials whose passphrase is not UTF-8 do not open with different bytes", async () => {
  const credentials = await createTenant("binary", BINARY);
  expect(await open(credentials, OTHER_BINARY)).toMatchObject(REFUSED);
  expect(await open(credentials, BINARY)).toMatchObject(OPENED);
});

test("credentials of 49f8500 open with their passphrase files", async () => {
  const fixture = await Fixture.unpack("49f8500-users");
  await using own = await fixture.startNode();
  expect(await open(fixture.path("marked.json"), windows("secret\n"), own)).toMatchObject(OPENED);
  const binary = fixture.path("binary.json");
  expect(await open(binary, BINARY, own)).toMatchObject({ status: 0, stderr: expect.stringContaining("kiseki tenant passphrase") });
  const same = privateFile("same", BINARY);
  await runOk(KISEKI, ["tenant", "passphrase", binary, "--passphrase-file", same, "--new-passphrase-file", same]);
  expect(await open(binary, OTHER_BINARY, own)).toMatchObject(REFUSED);
  expect(await open(await createTenant("marked", windows("secret\n")), "secret")).toMatchObject(OPENED);
});

test("credentials saved on Windows open, and a wrong field is named", async () => {
  const text = readFileSync(await node.credentials("t"), "utf8");
  expect(await open(privateFile("windows.json", windows(text)), "unused")).toMatchObject(OPENED);
  expect(await open(privateFile("wide.json", Buffer.from(windows(text), "utf16le")), "unused")).toMatchObject(OPENED);
  const { stderr } = await open(privateFile("wrong.json", text.replace('"tenant": "t"', '"tenant": 7')), "unused");
  expect(stderr).toMatch(/wrong\.json: not a credentials file \(tenant: .*expected string/);
});

test("namespace delete --keep refuses a bare number and deletes nothing", async () => {
  const connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "photos", ...connection]);
  expect(await run(KISEKI, ["namespace", "delete", "photos", "--force", "--keep", "30", ...connection])).toMatchObject({
    status: 2,
    stderr: "kiseki: --keep 30: the number needs a unit, such as 30d or 30h; nothing was deleted\n",
  });
  expect(await runOk(KISEKI, ["namespace", "list", ...connection])).toContain("photos\n");
});

test("with limits.json unreadable at start, tenants can read and delete but not add, and status is not ok until it is fixed", async () => {
  await using mount = await TestMount.mount(node);
  const shell = (script: string) => run("bash", ["-ec", script], { cwd: mount.path });
  const status = (...proof: string[]) => run(KISEKI, ["status", "--data-addr", node.addr, "--json", ...proof]);
  await shell("echo data > kept; touch doomed; sync kept doomed .");
  const limits = join(node.dataDir, "limits.json");
  writeFileSync(limits, '{\n  "t": { "inodes": 100 },\n}\n');
  await node.restart();

  const problem = "limits.json can't be read, so no tenant can add data until it is corrected";
  const asOperator = await status("--ca", pki());
  expect(asOperator.status).toBe(1);
  expect(JSON.parse(asOperator.stdout).problems).toContain(`${problem}: not JSON: line 2: trailing comma`);
  expect(JSON.parse((await status("--credentials", await node.credentials("t"))).stdout).problems).toContain(problem);
  expect(await shell("cat kept; rm doomed; sync .")).toMatchObject({ status: 0, stdout: "data\n" });
  expect((await shell("touch new; sync new")).stderr).toContain("Disk quota exceeded");

  writeFileSync(limits, windows('{\n  "t": { "inodes": 100 }\n}\n'));
  await until(async () => !(await status("--ca", pki())).stdout.includes("limits.json"), "the corrected limits are in force");
  expect(await shell("touch new; sync new")).toMatchObject(OPENED);
  expect(await runOk(KISEKI, ["tenant", "limit", "t", "--data-dir", node.dataDir])).toContain("inodes 100");
  await mount.unmount();
});

test("a running node reports an unreadable policy and an unreadable revocation list", async () => {
  const [policy, revoked] = [join(node.dataDir, "policy.json"), join(pki(), "revoked")];
  writeFileSync(policy, windows('{ "version": 1, "levels": { "/": { "mode": "fast" } } }\n'));
  writeFileSync(revoked, "the laptop of t\n");
  const status = () => run(KISEKI, ["status", "--data-addr", node.addr, "--ca", pki()]);
  await until(async () => (await status()).stdout.includes("pki/revoked"), "the node has read the list");
  expect(await status()).toMatchObject({
    status: 1,
    stdout: expect.stringMatching(/NOT WELL.*policy\.json can't be read.*levels\.\/\.mode.*pki\/revoked can't be read.*line 1/s),
  });
  for (const path of [policy, revoked]) rmSync(path);
});
