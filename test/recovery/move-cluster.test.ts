/** kiseki move-chunks on a cluster. */
import { afterAll, expect, test } from "bun:test";
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { s3Error } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { giveToNodeUser, inMount, newDirectory, refused, rootsFiles, Site, SUMS, untilStopped, writeFiles } from "./site.ts";

afterAll(cleanUp);

const env = SCRIPTED_KEYS;

test("[MOVE-1, MOVE-3] a cluster moves from a directory to a bucket and on to a directory, and leaves no node behind", async () => {
  using s3 = new ScriptedS3();
  const site = await Site.create();
  const directories = { a: newDirectory(), b: newDirectory() };
  const start = (name: "a" | "b") => TestNode.start({ dataDir: directories[name], args: site.as(name), env });
  const move = (...args: string[]) => run(KISEKI, ["move-chunks", "--cluster", site.file, "--data-dir", directories.a, ...args], { env });
  const [second, third, shared] = ["second.json", "third.json", "new/chunks"].map((name) => join(tempDirectory("moved-"), name));
  const bucket = ["--to", SCRIPTED_CHUNKS, "--s3-endpoint", s3.endpoint];

  let [a, b] = [await start("a"), await start("b")];
  const credentials = await a.credentials("t");
  await inMount(a.addr, credentials, writeFiles("f", 3));
  expect(await move(...bucket)).toMatchObject({ status: 0, stdout: expect.stringContaining("3 chunks verified") });
  const sums = await inMount(a.addr, credentials, `${writeFiles("g", 2)}; ${SUMS}`);
  await site.untilHealthy();
  b.freeze();
  await a.stop();
  expect(await move("--to", shared, "--switch", "--out", second)).toMatchObject(refused("without --switch first"));
  // This fails after the commit in etcd.
  s3.rule = ({ kind, keys }) => (kind === "put" && keys[0].endsWith("/claim") ? s3Error(403, "AccessDenied") : undefined);
  expect(await move(...bucket, "--switch", "--out", second)).toMatchObject(refused("AccessDenied"));
  s3.rule = () => undefined;
  b.resume();
  await untilStopped(b, "the chunks have moved to another store");
  await b.kill();
  expect(await move("--to", shared, "--switch", "--out", second)).toMatchObject(refused("the chunks have moved"));
  expect(existsSync(second)).toBeFalse();
  expect(await move(...bucket, "--switch", "--out", second)).toMatchObject({ status: 0, stderr: "" });
  expect([site.chunkCount(), s3.bucket.chunkKeys.length]).toEqual([5, 5]);
  expect(await site.recover("--from-store")).toMatchObject(refused("was replaced by s3://bucket/site"));
  rmSync(site.chunks, { recursive: true });

  site.file = second;
  [a, b] = [await start("a"), await start("b")];
  await site.untilHealthy();
  const place = ["--chunks", "s3://bucket/own", "--s3-endpoint", s3.endpoint];
  await runOk(KISEKI, ["tenant", "place", "placed", "--data-dir", directories.a, ...place], { env });
  const placed = await a.credentials("placed");
  const placedSums = await inMount(a.addr, placed, `${writeFiles("p", 1)}; ${SUMS}`);
  expect(await move("--to", shared)).toMatchObject({ status: 0, stdout: expect.stringContaining("6 chunks verified") });
  await site.untilHealthy();
  await Promise.all([a.stop(), b.stop()]);
  await giveToNodeUser(directories.a, shared, second);
  expect(await move("--to", shared, "--switch", "--out", third, "--json")).toMatchObject({ status: 0, stderr: "" });
  expect(await rootsFiles(directories.a, shared, third)).toBe("");

  site.file = third;
  s3.requests.length = 0;
  [a, b] = [await start("a"), await start("b")];
  await site.untilHealthy();
  expect([await inMount(b.addr, credentials, SUMS), await inMount(b.addr, placed, SUMS)]).toEqual([sums, placedSums]);
  expect(s3.requests).toEqual([]);
});
