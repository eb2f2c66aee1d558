/** The life cycle of credentials: renewal, revocation, adding and removing a passphrase, and the node's renewal of its own certificate. */

import { afterEach, expect, test } from "bun:test";
import { randomBytes, X509Certificate } from "node:crypto";
import { chmodSync, copyFileSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { xchacha20poly1305 } from "@noble/ciphers/chacha.js";
import { argon2id } from "hash-wasm";
import { issueNode, issueTenant } from "#common/pki/certificates.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterEach(cleanUp);

const DAY_MS = 86_400_000;
/** The lowest cost that a credentials file may name. With the default cost, each attempt takes over a second. */
const CHEAP_ARGON2ID = { memoryKib: 8_192, passes: 1, lanes: 1 };
const SALT_BYTES = 16;
const NONCE_BYTES = 24;
const KEY_BYTES = 32;

const pki = (node: TestNode) => join(node.dataDir, "pki");
const list = (node: TestNode, file: string) => run(KISEKI, ["namespace", "list", "--data-addr", node.addr, "--credentials", file]);
const serialIn = (file: string) => new X509Certificate(JSON.parse(readFileSync(file, "utf8")).cert).serialNumber.toLowerCase();

/** A copy of a tenant's credentials file with some fields replaced. */
function copyWith(file: string, fields: object): string {
  const copy = join(tempDirectory("copy-"), "credentials.json");
  writeFileSync(copy, JSON.stringify({ ...JSON.parse(readFileSync(file, "utf8")), ...fields }), { mode: 0o600 });
  return copy;
}

async function copyWithCheapPassphrase(file: string, password: string): Promise<string> {
  const { cluster, tenant, kek } = JSON.parse(readFileSync(file, "utf8"));
  const [salt, nonce] = [randomBytes(SALT_BYTES), randomBytes(NONCE_BYTES)];
  const { memoryKib: memorySize, passes: iterations, lanes: parallelism } = CHEAP_ARGON2ID;
  const key = await argon2id({ password, salt, memorySize, iterations, parallelism, hashLength: KEY_BYTES, outputType: "binary" });
  const context = Buffer.from(JSON.stringify(["kiseki kek v1", cluster, tenant]));
  const ciphertext = xchacha20poly1305(key, nonce, context).encrypt(Buffer.from(kek, "base64")).toBase64();
  const sealedKek = { argon2id: CHEAP_ARGON2ID, salt: salt.toBase64(), nonce: nonce.toBase64(), ciphertext };
  return copyWith(file, { kek: undefined, sealedKek });
}

test("[CRED-1, CRED-2, CRED-11] renewed credentials decrypt the same data; the old ones work until they are revoked, which ends their mounts within seconds", async () => {
  const node = await TestNode.start();
  const file = await node.credentials("t");
  const stolen = join(tempDirectory("stolen-"), "old.json");
  copyFileSync(file, stolen);
  chmodSync(stolen, 0o600);
  const old = serialIn(stolen);
  const mount = await TestMount.mount({ addr: node.addr, credentials: async () => stolen });
  const renewing = await TestMount.mount(node);
  await runOk("bash", ["-c", "echo before > a && sync a"], { cwd: mount.path });

  const renewed = await run(KISEKI, ["tenant", "renew", "t", "--ca", pki(node), "--credentials", file, "--days", "100"]);
  expect(renewed).toMatchObject({ status: 0, stderr: "" });
  expect(renewed.stdout).toContain(`serial ${serialIn(file)}, expires `);
  expect(renewed.stdout).toContain(`kiseki tenant revoke t --serial ${old}`);
  expect(serialIn(file)).not.toBe(old);
  expect(statSync(file).mode & 0o777).toBe(0o600);
  for (const either of [file, stolen]) expect(await list(node, either)).toMatchObject({ status: 0, stdout: "default\n" });
  const fresh = await TestMount.mount(node);
  await until(() => renewing.log().includes("the credentials were renewed"));
  expect(await runOk("cat", ["a"], { cwd: fresh.path })).toBe("before\n");

  expect(await run(KISEKI, ["tenant", "revoke", "t", "--ca", pki(node), "--serial", "abcdef"])).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: serial abcdef was not issued to tenant t [^\n]*\n$/),
  });
  await runOk(KISEKI, ["tenant", "revoke", "t", "--ca", pki(node), "--serial", old.toUpperCase()]);
  await until(() => mount.log().includes("the certificate was revoked"));
  // The revoked mount fails immediately with one errno, and can be unmounted. The other mount keeps working.
  const cut = await run("bash", ["-c", "echo more > b"], { cwd: mount.path });
  expect(cut.stderr).toContain("Input/output error");
  expect((await run(KISEKI, ["umount", mount.path])).status).toBe(0);
  expect(isMounted(mount.path)).toBe(false);
  expect(await list(node, stolen)).toMatchObject({ status: 4, stderr: expect.stringMatching(/^kiseki: [^\n]*revoked[^\n]*\n$/) });
  expect(await list(node, file)).toMatchObject({ status: 0 });
  await runOk("bash", ["-c", "echo more >> a && sync a"], { cwd: fresh.path });
  await runOk("bash", ["-c", "seq 900000 > c && sync c"], { cwd: renewing.path });
  await renewing.unmount();
  const lines = (await runOk(KISEKI, ["tenant", "list", "--ca", pki(node)])).trim().split("\n");
  expect(lines.map((line) => [line.includes(old), line.endsWith("revoked")])).toEqual([
    [true, true],
    [false, false],
  ]);
  // The revocation survives a restart.
  await node.restart();
  expect(await list(node, stolen)).toMatchObject({ status: 4 });
  await fresh.unmount();
  await node.stop();
});

test("[CRED-3] a passphrase is set, changed and removed; the data stays the same", async () => {
  const node = await TestNode.start();
  const file = await node.credentials("t");
  const directory = tempDirectory("passphrases-");
  const passphrase = (name: string) => {
    writeFileSync(join(directory, name), `${name} words\n`, { mode: 0o600 });
    return join(directory, name);
  };
  const change = (...args: string[]) => run(KISEKI, ["tenant", "passphrase", file, ...args]);
  const first = await TestMount.mount(node);
  await runOk("bash", ["-c", "echo kept > a && sync a"], { cwd: first.path });
  await first.unmount();
  const read = async (...args: string[]) => {
    const mount = await TestMount.mount(node, { args });
    const text = await runOk("cat", ["a"], { cwd: mount.path });
    await mount.unmount();
    return text;
  };
  expect(await change("--new-passphrase-file", passphrase("one"))).toMatchObject({ status: 0 });
  expect(readFileSync(file, "utf8")).not.toContain('"kek"');
  expect(await read("--passphrase-file", passphrase("one"))).toBe("kept\n");
  expect(await change("--passphrase-file", passphrase("two"), "--new-passphrase-file", passphrase("two"))).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("wrong passphrase"),
  });
  expect(await change("--passphrase-file", passphrase("one"), "--new-passphrase-file", passphrase("two"))).toMatchObject({ status: 0 });
  // Renewal needs no passphrase, and keeps the existing one.
  await runOk(KISEKI, ["tenant", "renew", "t", "--ca", pki(node), "--credentials", file]);
  expect(await read("--passphrase-file", passphrase("two"))).toBe("kept\n");
  expect(await change("--passphrase-file", passphrase("two"), "--remove")).toMatchObject({ status: 0 });
  expect(await read()).toBe("kept\n");
  expect(statSync(file).mode & 0o777).toBe(0o600);
  await node.stop();
});

test("[CRED-3] a terminal prompts for the current passphrase, and only if it is right twice for the new one", async () => {
  const node = await TestNode.start();
  const file = await copyWithCheapPassphrase(await node.credentials("t"), "old words");
  // Types each line after its prompt.
  const dialog = `
import os, pty, sys
pid, fd = pty.fork()
if pid == 0: os.execv(sys.argv[1], sys.argv[1:4] + [sys.argv[4]])
shown = b""
def until(question):
    global shown
    while question not in shown: shown += os.read(fd, 4096)
    shown = shown[shown.index(question) + len(question):]
for question, typed in [part.split("=") for part in sys.argv[5:]]:
    until(question.encode()); os.write(fd, typed.encode() + b"\\n")
try:
    while part := os.read(fd, 4096): shown += part
except OSError: pass
print(shown.decode().strip(), os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))`;
  const typing = (...lines: string[]) => runOk("python3", ["-c", dialog, KISEKI, "tenant", "passphrase", file, ...lines]);
  expect(await typing("Passphrase of=wrong words")).toMatch(/^[^\n]*\s*kiseki: [^\n]*wrong passphrase[^\n]* 1\n$/);
  expect(await typing("Passphrase of=old words", "New passphrase:=a", "Once more:=b")).toEndWith("kiseki: the passphrases differ 2\n");
  expect(await typing("Passphrase of=old words", "New passphrase:=new words", "Once more:=new words")).toEndWith("passphrase changed 0\n");
  expect(await typing("Passphrase of=old words")).toContain("wrong passphrase");
  await node.stop();
});

test("[CRED-4] hand-assembled credentials are refused", async () => {
  const node = await TestNode.start();
  const [t, other] = [await node.credentials("t"), await node.credentials("other")];
  const { cert, key } = JSON.parse(readFileSync(other, "utf8"));
  for (const fields of [{ tenant: "other" }, { cluster: "kiseki-0000000000000000" }, { cert, key }, { cert }, { key }]) {
    const result = await list(node, copyWith(t, fields));
    expect(result.stderr).toMatch(/^kiseki: [^\n]*was changed by hand[^\n]*\n$/);
    expect([result.status, result.stdout]).toEqual([1, ""]);
  }
  await node.stop();
});

test("[CRED-5] the mount, its log and its metrics warn 30 days before credentials expire", async () => {
  const node = await TestNode.start();
  const file = await node.credentials("t");
  const ca = { cert: readFileSync(join(pki(node), "ca.crt"), "utf8"), key: readFileSync(join(pki(node), "ca.key"), "utf8") };
  const cluster = readFileSync(join(pki(node), "cluster"), "utf8").trim();
  const path = tempDirectory("expires-");
  const logFile = join(tempDirectory("log-"), "mount.log");
  const mount = async (days: number) => {
    const credentials = copyWith(file, await issueTenant(ca, cluster, "t", days));
    return await run(KISEKI, ["mount", path, "--data-addr", node.addr, "--credentials", credentials, "--log-file", logFile]);
  };
  expect(await mount(40)).toMatchObject({ status: 0, stderr: "" });
  const stats = JSON.parse((await runOk(KISEKI, ["cache", "stats", "--json", path])).trim());
  expect((Date.parse(stats.node.credentialsExpire) - Date.now()) / DAY_MS).toBeWithin(39.9, 40.1);
  await runOk(KISEKI, ["umount", path]);
  expect(readFileSync(logFile, "utf8")).not.toContain("expire in");
  expect(await mount(20)).toMatchObject({
    status: 0,
    stderr: expect.stringMatching(
      /^kiseki: warning: the credentials of tenant t expire in 20 days, on [^\n]*kiseki tenant renew t [^\n]*\n$/,
    ),
  });
  expect(readFileSync(logFile, "utf8")).toContain("expire in 20 days");
  await runOk(KISEKI, ["umount", path]);
  await node.stop();
});

test("[CRED-5] the node renews its certificate before expiry, also one that was issued under a wrong clock", async () => {
  const node = await TestNode.start();
  await node.credentials("t");
  const directory = pki(node);
  const ca = { cert: readFileSync(join(directory, "ca.crt"), "utf8"), key: readFileSync(join(directory, "ca.key"), "utf8") };
  const cluster = readFileSync(join(directory, "cluster"), "utf8").trim();
  const left = () => (new X509Certificate(readFileSync(join(directory, "node.crt"))).validToDate.getTime() - Date.now()) / DAY_MS;
  await node.stop();
  const place = async (days: number) => {
    const { cert, key } = await issueNode(ca, cluster, "n", ["localhost", "127.0.0.1"], days);
    writeFileSync(join(directory, "node.crt"), cert);
    writeFileSync(join(directory, "node.key"), key);
  };
  await place(10);
  await node.restart();
  expect(left()).toBeGreaterThan(800);
  await node.stop();
  // Valid from two years in the future.
  const { now } = Date;
  Date.now = () => now() + 730 * DAY_MS;
  await place(825);
  Date.now = now;
  expect(left()).toBeGreaterThan(1_500);
  await node.restart();
  expect(left()).toBeWithin(800, 830);
  expect(await list(node, await node.credentials("t"))).toMatchObject({ status: 0, stdout: "default\n" });
  await node.stop();
});
