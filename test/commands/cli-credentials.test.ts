/**
 * Authentication of mounts: wrong tenants, credentials readable by others, expired or foreign certificates, and passphrases. Secrets never
 * leak.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueTenant } from "#common/pki/certificates.ts";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { allowWarnings, cleanUp, isMounted, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { mountProcesses } from "../support/mount/mount-processes.ts";

const PASSPHRASE = "correct horse battery staple 4711";

let node: TestNode;
let directory: string;
let path: string;
let logFile: string;

beforeAll(async () => {
  node = await TestNode.start();
  directory = tempDirectory("credentials-");
  path = mountpoint();
  logFile = join(directory, "mount.log");
  await node.credentials("t");
});
afterAll(cleanUp);

/** Writes a credentials file like tenant t's, with some fields replaced. */
async function credentialsWith(name: string, fields: Record<string, string>, mode = 0o600): Promise<string> {
  const file = join(directory, name);
  writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(await node.credentials("t"), "utf8")), ...fields }));
  chmodSync(file, mode);
  return file;
}

async function expectRefused(credentials: string, status: number, message: RegExp, more: string[] = []): Promise<void> {
  const result = await kiseki(["mount", path, "--data-addr", node.addr, "--credentials", credentials, "--log-file", logFile, ...more]);
  expect(result.stderr).toMatch(message);
  expect(result.stderr).toMatch(/^kiseki: .+\n$/);
  expect(result).toMatchObject({ status, stdout: "" });
  expect(isMounted(path)).toBe(false);
  expect(mountProcesses(path)).toEqual([]);
}

test("a tenant that does not match the credentials: exit status 4", async () => {
  await expectRefused(await node.credentials("t"), 4, /credentials of tenant t, not of other/, ["--tenant", "other"]);
});

test("credentials that group or others can access: exit status 1, with the chmod to run", async () => {
  for (const mode of [0o644, 0o640, 0o604]) {
    await expectRefused(await credentialsWith(`open-${mode}.json`, {}, mode), 1, /chmod 600/);
  }
});

test("a missing file, or one that holds no credentials: exit status 1", async () => {
  await expectRefused(join(directory, "missing.json"), 1, /missing\.json/);
  writeFileSync(join(directory, "empty.json"), "", { mode: 0o600 });
  await expectRefused(join(directory, "empty.json"), 1, /empty\.json/);
  await expectRefused(await credentialsWith("bad.json", { kek: "AAAA" }), 1, /kek/);
});

async function certificate(days: number): Promise<{ cert: string; key: string }> {
  const pki = join(node.dataDir, "pki");
  const ca = { cert: readFileSync(join(pki, "ca.crt"), "utf8"), key: readFileSync(join(pki, "ca.key"), "utf8") };
  return await issueTenant(ca, readFileSync(join(pki, "cluster"), "utf8").trim(), "t", days);
}

test("an expired certificate: exit status 4, with the cause", async () => {
  allowWarnings("expired on");
  // Valid for half an hour; expired half an hour ago.
  const expired = await certificate(-1 / 48);
  await expectRefused(await credentialsWith("expired.json", expired), 4, /expired/);
  const valid = await credentialsWith("valid.json", await certificate(1));
  expect((await kiseki(["namespace", "list", "--data-addr", node.addr, "--credentials", valid])).status).toBe(0);
});

test("credentials of another cluster: exit status 4", async () => {
  const other = await TestNode.start();
  await expectRefused(await other.credentials("t"), 4, /belong to this cluster/);
  await other.stop();
});

test("a wrong KEK can't decrypt the tenant's data, and the mount fails", async () => {
  expect((await kiseki(["mount", path, ...(await mountArguments(node)), "--log-file", logFile])).status).toBe(0);
  expect((await kiseki(["umount", path])).status).toBe(0);
  const wrong = await credentialsWith("wrong-kek.json", { kek: Buffer.alloc(32, 7).toString("base64") });
  const result = await kiseki(["mount", path, "--data-addr", node.addr, "--credentials", wrong, "--log-file", logFile]);
  expect(result.stderr).toMatch(/^kiseki: .+\n$/);
  expect(result.status).not.toBe(0);
  expect(isMounted(path)).toBe(false);
});

test("no node responds: exit status 3, with a remedy", async () => {
  const result = await kiseki([
    "mount",
    path,
    "--data-addr",
    "127.0.0.1:9",
    "--credentials",
    await node.credentials("t"),
    "--log-file",
    logFile,
  ]);
  expect(result.stderr).toMatch(/^kiseki: .*connection refused.*--data-addr.*\n$/);
  expect(result.status).toBe(3);
  const nobody = await kiseki([
    "mount",
    path,
    "--data-addr",
    "no-such-host.invalid:9100",
    "--credentials",
    await node.credentials("t"),
    "--log-file",
    logFile,
  ]);
  expect(nobody.stderr).toMatch(/^kiseki: .*no-such-host\.invalid.*\n$/);
  expect(nobody.status).toBe(3);
});

test("a passphrase is read from a private file and a wrong one is refused; the second of two addresses is tried", async () => {
  const file = join(directory, "passphrase");
  const sealed = join(directory, "sealed.json");
  writeFileSync(file, `${PASSPHRASE}\n`, { mode: 0o600 });
  const made = ["tenant", "create", "sealed", "--ca", join(node.dataDir, "pki"), "--out", sealed, "--passphrase-file", file];
  expect((await kiseki(made)).status).toBe(0);
  expect(statSync(sealed).mode & 0o777).toBe(0o600);
  writeFileSync(join(directory, "wrong"), "wrong\n", { mode: 0o600 });
  await expectRefused(sealed, 1, /passphrase/, ["--passphrase-file", join(directory, "wrong")]);
  await expectRefused(sealed, 2, /no terminal.*--passphrase-file/);
  chmodSync(file, 0o644);
  await expectRefused(sealed, 1, /chmod 600/, ["--passphrase-file", file]);
  chmodSync(file, 0o600);
  const args = ["--data-addr", `127.0.0.1:9,${node.addr}`, "--credentials", sealed, "--log-file", logFile, "--log-level", "trace"];
  expect(await kiseki(["mount", path, ...args, "-o", `passphrase_file=${file}`])).toEqual({ status: 0, stdout: "", stderr: "" });
  await runOk("bash", ["-c", "echo sealed > file"], { cwd: path });
  const [pid] = mountProcesses(path);
  const told = `${readFileSync(`/proc/${pid}/cmdline`)}${readFileSync(`/proc/${pid}/environ`)}`;
  expect(told).not.toContain(PASSPHRASE);
  expect((await kiseki(["umount", path])).status).toBe(0);
});

test("a passphrase typed on a terminal is not shown", async () => {
  const sealed = join(directory, "sealed.json");
  // script(1) provides a terminal. The passphrase is typed after the prompt.
  const command = `${process.env.KISEKI_BIN ?? join(import.meta.dir, "../../dist/kiseki")} namespace list --data-addr ${node.addr} --credentials ${sealed}`;
  const screen = join(directory, "screen");
  const prompt = `for _ in $(seq 300); do grep -qs 'Passphrase of' ${screen} && break; sleep 0.1; done`;
  const typed = `(${prompt}; echo '${PASSPHRASE}'; sleep 1) | script -qfec '${command}' ${screen}`;
  const { stdout } = await run("bash", ["-c", typed]);
  expect(stdout).toContain("Passphrase of");
  expect(stdout).toContain("default");
  expect(stdout).not.toContain(PASSPHRASE);
});

test("no log and no file on the node contains a KEK, a TLS key or a passphrase", async () => {
  const secrets = [PASSPHRASE, "BEGIN PRIVATE KEY"];
  for (const name of readdirSync(directory).filter((name) => /^(valid|wrong-kek|expired)\.json$/.test(name))) {
    const { kek, key } = JSON.parse(readFileSync(join(directory, name), "utf8")) as { kek: string; key: string };
    secrets.push(kek, key.split("\n")[1] ?? "");
  }
  const text = `${readFileSync(logFile, "utf8")}${node.log()}`;
  for (const secret of secrets) {
    expect(secret.length).toBeGreaterThan(15);
    expect(text).not.toContain(secret);
  }
  for (const secret of secrets.filter((text) => text !== "BEGIN PRIVATE KEY")) {
    expect((await run("grep", ["-rlF", "--", secret, node.dataDir])).stdout).toBe("");
  }
});
