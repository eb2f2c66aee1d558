import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CacheDirectory } from "#client/cache/pool/cache-directory.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { StageProgress } from "../reports.ts";
import { DatasetLock } from "./dataset-lock.ts";

const top = mkdtempSync(join(tmpdir(), "lock-"));
const directory = CacheDirectory.open(join(top, "build"));
afterAll(() => rmSync(top, { recursive: true }));

const options = { signal: new AbortController().signal, isConnected: () => true, onProgress: () => {} };
const progress = { files: 2, bytes: 20, filesDone: 1, bytesDone: 10, walked: true };

test("a waiter gets the holder's progress, and then the lock", async () => {
  const holder = await DatasetLock.take(directory, "a", options);
  holder.progress = progress;
  const seen = Promise.withResolvers<StageProgress>();
  const waiting = DatasetLock.take(directory, "a", { ...options, onProgress: seen.resolve });
  expect(await seen.promise).toEqual({ ...progress, waiting: true });
  expect(holder.isHeld).toBe(true);
  await holder[Symbol.asyncDispose]();
  await (await waiting)[Symbol.asyncDispose]();
  expect(readdirSync(directory.path).filter((name) => name.endsWith(".lock") && name !== "node.lock")).toEqual([]);
});

test("[KEPT-8] a waiter with a node takes over from a holder without one, which learns of it", async () => {
  const holder = await DatasetLock.take(directory, "b", { ...options, isConnected: () => false });
  let [isConnected, polls] = [false, 0];
  const waiting = DatasetLock.take(directory, "b", { ...options, stallMs: 200, isConnected: () => ++polls > 0 && isConnected });
  await pollUntil(() => polls > 4, { everyMs: 20 });
  expect(holder.isHeld).toBe(true);
  isConnected = true;
  await using waiter = await waiting;
  await pollUntil(() => holder.lost.aborted, { everyMs: 20 });
  await holder[Symbol.asyncDispose]();
  expect(waiter.isHeld).toBe(true);
});

test("a waiter can be cancelled", async () => {
  await using _holder = await DatasetLock.take(directory, "c", options);
  await expect(DatasetLock.take(directory, "c", { ...options, signal: AbortSignal.abort(new Error("enough")) })).rejects.toThrow("enough");
});
