/** Transfers that wait for longer than any timeout: behind a checkpoint at a saturated store, and on a slow link. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { expectFile, store, TWO_SERVERS } from "./traffic.ts";

setDefaultTimeout(600_000);
afterAll(cleanUp);

const MOUNTS = 6;
/** A mount has this much in flight. */
const FILE_BYTES = 60 * MIB;
const QUEUE_MS = 60_000;
const SOFT = { args: ["-o", "soft,cache_l2_max=0,transfer_workers=1"] };
const WAIT = { timeoutMs: 300_000 };

test("[TRANSFER-1] six soft mounts write a minute's queue to a cluster's store, without errors and about once", async () => {
  using s3 = new ScriptedS3();
  const init = [...s3.args, "--lease", "20s"];
  const cluster = await TestCluster.start({ names: ["a", "b"], init, env: SCRIPTED_KEYS, serve: () => TWO_SERVERS });
  const mounts: TestMount[] = [];
  while (mounts.length < MOUNTS) mounts.push(await TestMount.mount(cluster, SOFT));
  let [freeAtMs, storedBytes] = [0, 0];
  s3.rule = (request) => {
    if (request.body.length < MIB) return undefined;
    storedBytes += request.body.length;
    freeAtMs = Math.max(freeAtMs, performance.now()) + (QUEUE_MS * request.body.length) / (MOUNTS * FILE_BYTES);
    return Bun.sleep(freeAtMs - performance.now()).then(() => s3.bucket.execute(request));
  };
  const directory = tempDirectory("ranks-");
  for (const rank of mounts.keys()) writeFileSync(join(directory, `${rank}`), randomBytes(FILE_BYTES));
  await Promise.all(
    mounts.map(({ path }, rank) => runOk("dd", [`if=${directory}/${rank}`, `of=${path}/${rank}`, "bs=1M", "conv=fsync"], WAIT)),
  );
  expect(storedBytes).toBeLessThan(1.2 * MOUNTS * FILE_BYTES);
  await expectFile(cluster, "0", readFileSync(join(directory, "0")));
  await Promise.all(mounts.map((mount) => mount.unmount()));
  await cleanUp();
});

test("[TRANSFER-1] sync in both directions, and stage, finish at 5 Mbit/s", async () => {
  const network = await TestNetwork.create(["node"]);
  const node = await TestNode.start({ host: network.host("node") });
  // Each transfer takes 40 s.
  const content = randomBytes(24 * MIB);
  await store(node, "staged", content);
  const mount = await TestMount.mount(node);
  const [source, target] = [tempDirectory("source-"), tempDirectory("target-")];
  writeFileSync(join(source, "file"), content.toReversed());
  const at = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await network.limitRate("node", 5);
  await runOk(KISEKI, ["sync", `${source}/`, "kiseki://default/copy", ...at], WAIT);
  await runOk(KISEKI, ["sync", "kiseki://default/copy/", target, ...at], WAIT);
  await runOk("diff", ["-r", source, target]);
  await runOk(KISEKI, ["stage", join(mount.path, "staged")], WAIT);
  expect(readFileSync(join(mount.path, "staged")).equals(content)).toBe(true);
  await mount.unmount();
});
