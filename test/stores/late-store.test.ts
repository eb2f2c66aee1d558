/** A store that executes a deletion long after the node has given it up, or refuses it. Real nodes, mounts and etcd. */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { copyOf, inMount, newDirectory, Site } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { s3Error } from "../support/stores/memory-bucket.ts";
import { deletesChunks, NO_RESPONSE, SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterEach(cleanUp);
Object.assign(process.env, SCRIPTED_KEYS);

const CONTENT = "seq 30000";
const STORE = `${CONTENT} | dd of=f bs=1M iflag=fullblock conv=fsync status=none`;
const COMPARE = `${CONTENT} | cmp - f && echo intact`;
const SERVE = ["--gc-grace", "1s", "--chunk-cache-max", "0", "--metadata-backup-interval", "1s"];

/** Stores a file and deletes it. The node dies while the store has the deletion. @returns a function that executes it */
async function dieDuringDeletion(s3: ScriptedS3, node: TestNode, credentials: string): Promise<() => void> {
  const late = s3.delayNext(deletesChunks, NO_RESPONSE);
  await inMount(node.addr, credentials, `${STORE}; rm f`);
  const execute = await late;
  // The second of two backups has begun after the file's deletion. Each writes the record at most twice.
  const from = s3.requests.length;
  await until(
    () => s3.requests.slice(from).filter(({ kind, keys }) => kind === "put" && keys[0].endsWith("/tenant-t")).length > 2,
    "a metadata backup",
  );
  await node.kill();
  return execute;
}

async function expectSpared({ addr }: TestNode, credentials: string, execute: () => void): Promise<void> {
  await inMount(addr, credentials, STORE);
  execute();
  expect(await inMount(addr, credentials, COMPARE)).toBe("intact\n");
}

test("[CLUSTER-6] a single node's late deletion is harmless after a restart, and backup and import find the renamed chunk", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, ...SERVE, "--chunk-servers", "1"] });
  const credentials = await node.credentials("t");
  const execute = await dieDuringDeletion(s3, node, credentials);
  await node.restart();
  await expectSpared(node, credentials, execute);
  expect(s3.bucket.chunkKeys).toEqual([expect.stringMatching(/-1$/)]);
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", tempDirectory("backup-")]);
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });

  const site = await Site.create(["--ca", join(node.dataDir, "pki"), "--s3-endpoint", s3.endpoint, "--replicas", "1"], SCRIPTED_CHUNKS);
  await runOk(KISEKI, ["cluster", "import", ...site.as("a"), "--data-dir", node.dataDir]);
  await using member = await site.start("a", node.dataDir);
  expect(await inMount(member.addr, credentials, COMPARE)).toBe("intact\n");
});

test("[CLUSTER-6] it is harmless after the loss of the node's disk", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, ...SERVE] });
  const credentials = await node.credentials("t");
  const execute = await dieDuringDeletion(s3, node, credentials);
  const [dataDir, ca] = [newDirectory(), copyOf(join(node.dataDir, "pki"))];
  await runOk(KISEKI, ["restore", "--in-place", "--from", ...s3.args.slice(1), "--ca", ca, "--data-dir", dataDir]);
  await using restored = await TestNode.start({ dataDir, args: SERVE });
  await expectSpared(restored, credentials, execute);
});

test("[CLUSTER-6, BACKUP-9] a cluster's late deletion is harmless after the loss of etcd and of all disks", async () => {
  using s3 = new ScriptedS3();
  const site = await Site.create(["--s3-endpoint", s3.endpoint, "--replicas", "1"], SCRIPTED_CHUNKS);
  await using node = await site.start("a", newDirectory(), SERVE);
  const credentials = await node.credentials("t");
  const execute = await dieDuringDeletion(s3, node, credentials);
  await site.etcd.replace(null);
  const { status, dataDir } = await site.recover("--from-store");
  expect(status).toBe(0);
  await using recovered = await site.start("a", dataDir, SERVE);
  await expectSpared(recovered, credentials, execute);
});

test("[SPACE-1] objects that the store refuses to delete hold up no others, and go when it relents", async () => {
  declareFault();
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, ...SERVE] });
  const credentials = await node.credentials("t");
  await inMount(node.addr, credentials, "for i in $(seq 60); do head -c 50K /dev/urandom > f$i; done");
  const kept = s3.bucket.chunkKeys.slice(0, 20);
  s3.rule = (request) =>
    deletesChunks(request) && request.keys.some((key) => kept.includes(key)) ? s3Error(403, "AccessDenied") : undefined;
  await inMount(node.addr, credentials, "rm f*");
  await until(() => s3.bucket.chunkKeys.length === kept.length, "the other chunks to go");
  s3.rule = () => undefined;
  await until(() => s3.bucket.chunkKeys.length === 0, "the refused chunks to go");
});

test("[SPACE-5] a dry run leaves an object under a former name, and a sweep deletes it", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, ...SERVE] });
  const credentials = await node.credentials("t");
  const late = s3.delayNext(deletesChunks, { status: 504 });
  await inMount(node.addr, credentials, `${STORE}; rm f`);
  await expectSpared(node, credentials, await late);
  await node.stop();
  const [current] = s3.bucket.chunkKeys;
  s3.bucket.objects.set(current.replace(/-1$/, ""), { bytes: Buffer.alloc(100), modified: new Date(0) });
  await runOk(KISEKI, ["gc", "--data-dir", node.dataDir, "--dry-run"]);
  expect(s3.bucket.chunkKeys).toHaveLength(2);
  await runOk(KISEKI, ["gc", "--data-dir", node.dataDir]);
  expect(s3.bucket.chunkKeys).toEqual([current]);
});
