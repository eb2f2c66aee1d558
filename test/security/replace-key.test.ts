/** kiseki tenant replace-key, with running mounts, grants, passphrases and interruptions. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { Chance, SEED } from "../random/settings.ts";
import { inMount, newDirectory, refused, SUMS, writeFiles } from "../recovery/site.ts";
import { mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { controlOf } from "../support/mount/staging.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

const top = tempDirectory("replace-key-");
let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});

const using = (file: string): string[] => ["--data-addr", node.addr, "--credentials", file];
const list = (file: string, ...more: string[]) => run(KISEKI, ["ls", "kiseki://default/", ...using(file), ...more]);
const mountWith = (file: string, tenant = "t") => TestMount.mount({ addr: node.addr, credentials: async () => file }, { tenant });
const replaceArguments = (tenant: string, old: string, out: string): string[] => [
  "tenant",
  "replace-key",
  tenant,
  "--data-dir",
  node.dataDir,
  "--credentials",
  old,
  "--out",
  out,
];
const replaceKey = (tenant: string, old: string, out: string, ...more: string[]) =>
  run(KISEKI, [...replaceArguments(tenant, old, out), ...more]);

test("[KEY-1, KEY-3] a mount stops the command without --force; it then takes no new certificate, and reports its unflushed writes; new credentials read everything", async () => {
  const [old, next] = [await node.credentials("t"), join(top, "t.json")];
  await issueGrantFile(node, old);
  await using stays = await mountWith(old);
  const sums = await runOk("bash", ["-ec", `${writeFiles("before", 2)}; ${SUMS}`], { cwd: stays.path });
  await runOk(KISEKI, ["snapshot", "create", "v1", "--namespace", "default", ...using(old)]);
  expect(await replaceKey("t", old, next)).toMatchObject(refused("has 1 mount"));
  expect([existsSync(next), (await list(old)).status]).toEqual([false, 0]);
  const script = "import os; fd = os.open('open', os.O_CREAT | os.O_WRONLY); os.write(fd, b'x'); print(flush=True); input(); os.fsync(fd)";
  const writer = Bun.spawn(["python3", "-c", script], { cwd: stays.path, stdio: ["pipe", "pipe", "pipe"] });
  await writer.stdout.getReader().read();
  // A frozen mount cannot flush in the meantime.
  const { pid } = stays;
  process.kill(pid, "SIGSTOP");
  const replaced = await replaceKey("t", old, next, "--force").finally(() => process.kill(pid, "SIGCONT"));
  expect(replaced).toMatchObject({ status: 0, stderr: "" });

  expect(await list(old)).toMatchObject({ status: 4 });
  await runOk(KISEKI, ["tenant", "renew", "t", "--data-dir", node.dataDir, "--credentials", old]);
  expect(await list(old)).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: the data key .* key was replaced.*\n$/) });
  const { file: grant } = await issueGrantFile(node, next);
  expect(await inMount(node.addr, grant, `cd .kiseki/snapshots/v1; ${SUMS}`)).toBe(sums);
  await using restarted = await mountWith(next);
  process.kill(restarted.pid, "SIGKILL");
  expect(await runOk("bash", ["-ec", `cd "$0/.kiseki/snapshots/v1"; ${SUMS}`, restarted.path])).toBe(sums);

  await until(() => stays.log().includes("a running mount cannot change it"), "the mount to refuse the renewed file");
  writer.stdin.write("\n");
  await writer.stdin.end();
  expect(await writer.stderr.text()).toContain("Input/output error");
  await writer.exited;
  expect(await run(KISEKI, ["umount", stays.path])).toMatchObject({ status: 4 });
  await stays.kill();
});

test("[KEY-2] a full disk changes nothing, an interrupted command resumes, and a former key never returns", async () => {
  const [first, second, third] = [await node.credentials("u"), join(top, "u2.json"), join(top, "u3.json")];
  const client = await connect(node.addr, identityIn(first));
  await expect(client.call("keyPut", KeyRing.newDataKey(new Uint8Array(32), 2, new Uint8Array(32)))).rejects.toThrow("holder of the CA");
  await client.close();
  const full = mountpoint();
  await runOk("sh", ["-ec", 'mount -t tmpfs -o size=4k none "$0"; head -c 4k /dev/zero > "$0/fill"', full]);
  expect(await replaceKey("u", first, join(full, "u.json"))).toMatchObject(refused("no space left"));
  await runOk("umount", [full]);
  expect(await replaceKey("u", first, first)).toMatchObject(refused("already exists"));
  expect(await list(first)).toMatchObject({ status: 0 });

  // The tenant's record cannot be replaced, which stops the command after the revocation.
  const obstacle = join(node.dataDir, "pki/tenants/u.json.new");
  mkdirSync(obstacle);
  writeFileSync(second, "");
  const sealed = ["--new-passphrase-command", "echo secret"];
  // The mount is cut off, and does not stop the repeated command.
  await using cutOff = await mountWith(first, "u");
  declareFault();
  expect(await replaceKey("u", first, second, ...sealed, "--force")).toMatchObject(refused("keep both credentials files, and repeat"));
  // The node closes the connections of a revoked certificate only within seconds.
  await until(() => cutOff.log().includes('"state":"disconnected"'), "the mount to lose its connection");
  rmdirSync(obstacle);
  expect(await replaceKey("u", first, second, ...sealed)).toMatchObject({
    stdout: expect.stringContaining("has a new key from epoch 2 on"),
  });
  expect((await replaceKey("u", first, second, ...sealed)).stdout).toContain("nothing was changed");
  expect(await replaceKey("u", first, third)).toMatchObject(refused("key was replaced"));
  expect(existsSync(third)).toBeFalse();
  await cutOff.kill();

  const unseal = ["--passphrase-command", "echo secret"];
  // The node cannot tell a dead mount from one that has lost its network.
  expect(await replaceKey("u", second, third, ...unseal)).toMatchObject(refused("has 1 mount"));
  expect(await replaceKey("u", second, third, ...unseal, "--force")).toMatchObject({ status: 0 });
  expect(await replaceKey("u", third, second, ...unseal)).toMatchObject(refused("already exists"));
  expect(JSON.parse(readFileSync(third, "utf8"))).toHaveProperty("sealedKek");
  expect(await list(third, ...unseal)).toMatchObject({ status: 0 });
});

longTest("[KEY-2] the recovery script reads a tenant whose late first grant was repaired", async () => {
  await using own = await TestNode.start();
  const [old, next, recovered] = [await own.credentials("t"), join(top, "repaired.json"), join(top, "recovered")];
  await inMount(own.addr, old, "echo content > file");
  const replace = () => runOk(KISEKI, ["tenant", "replace-key", "t", "--data-dir", own.dataDir, "--credentials", old, "--out", next]);
  await replace();
  const client = await connect(own.addr, identityIn(next));
  await client.call("keyPut", KeyRing.newDataKey(Uint8Array.fromBase64(JSON.parse(readFileSync(old, "utf8")).kek), 10_001));
  await client.close();
  expect(await replace()).toContain("from epoch 10002 on");
  await own.stop();
  await runOk(join(import.meta.dir, "../../contrib/recover/recover-file.py"), [own.dataDir, next, "default", "file", recovered]);
  expect(readFileSync(recovered, "utf8")).toBe("content\n");
});

longTest("[KEY-2] the command and its node are killed at any time, and a repeat gives a working file", async () => {
  let [old, durationMs] = [await node.credentials("v"), 0];
  const sums = await inMount(node.addr, old, `${writeFiles("file", 2)}; ${SUMS}`);
  const chance = new Chance(SEED);
  for (let round = 0; round < 20; round++) {
    const [out, startMs] = [join(top, `v${round}.json`), performance.now()];
    const command = Bun.spawn([KISEKI, ...replaceArguments("v", old, out)], { stdio: ["ignore", "ignore", "ignore"] });
    if (round === 0) durationMs = await command.exited.then(() => performance.now() - startMs);
    await Bun.sleep(durationMs * (0.5 + chance.below(500) / 1_000));
    command.kill("SIGKILL");
    if (round % 4 === 3) await node.restart("SIGKILL");
    await command.exited;
    expect(await replaceKey("v", old, out)).toMatchObject({ status: 0 });
    expect(await list(out)).toMatchObject({ status: 0 });
    old = out;
  }
  expect(await inMount(node.addr, old, SUMS)).toBe(sums);
});

longTest("[KEY-3] a pool from before the replacement is not adopted, and a mount of the new key still renews", async () => {
  declareFault();
  const [old, next, cacheDir] = [await node.credentials("w"), join(top, "w.json"), join(top, "cache")];
  await inMount(node.addr, old, writeFiles("file", 1));
  const cache = ["--cache-dir", cacheDir, "--log-file", join(top, "stage.log")];
  const pool = (await runOk(KISEKI, ["stage", "kiseki://default/", "--daemon", ...cache, ...using(old)])).trim();
  const { pid } = await controlOf(join(cacheDir, "w", pool)).stats();
  const end = () => void (existsSync(`/proc/${pid}/exe`) && process.kill(pid, "SIGKILL"));
  onCleanUp({ end, endNow: end });
  expect(await replaceKey("w", old, next)).toMatchObject({ status: 0 });
  expect(await run(KISEKI, ["mount", mountpoint(), "--cache-pool-id", pool, ...cache, ...using(next)])).toMatchObject(
    refused("from before the tenant's key was replaced"),
  );
  await using mount = await mountWith(next, "w");
  await runOk(KISEKI, ["tenant", "renew", "w", "--data-dir", node.dataDir, "--credentials", next]);
  await until(() => mount.log().includes("the credentials were renewed"), "the renewal");
});

longTest("[KEY-1] backups from before and after a replacement restore, each under the key of its time", async () => {
  declareFault();
  await using source = await TestNode.start();
  const [old, next, backups] = [await source.credentials("t"), join(top, "restored.json"), join(top, "backups")];
  const here = ["--data-dir", source.dataDir];
  const writeAndBackUp = async (file: string, name: string) => ({
    file,
    sums: await inMount(source.addr, file, `${writeFiles(name, 2)}; ${SUMS}`),
    backup: JSON.parse(await runOk(KISEKI, ["backup", ...here, "--to", backups, "--json"])).name,
  });
  const before = await writeAndBackUp(old, "before");
  await runOk(KISEKI, ["tenant", "replace-key", "t", ...here, "--credentials", old, "--out", next]);
  for (const { file, sums, backup } of [await writeAndBackUp(next, "after"), before]) {
    const dataDir = newDirectory();
    await runOk(KISEKI, ["restore", "--from", backups, "--backup", backup, "--data-dir", dataDir, "--ca", node.dataDir]);
    await using restored = await TestNode.start({ dataDir });
    await expect(connect(restored.addr, identityIn(old))).rejects.toThrow("revoked");
    if (file === old) await runOk(KISEKI, ["tenant", "renew", "t", "--data-dir", dataDir, "--credentials", old]);
    expect(await inMount(restored.addr, file, SUMS)).toBe(sums);
  }
});
