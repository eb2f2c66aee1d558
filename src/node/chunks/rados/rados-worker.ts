/**
 * A Worker with a connection to a Ceph cluster. librados' threads cannot call back into JavaScript, so this thread polls them. Each pause
 * is a tenth of the time waited so far, which adds at most 10 % latency and uses almost no CPU.
 */
import { constants } from "node:os";
import { z } from "zod";
import { messageOf } from "#common/message-of.ts";
import { asPointer } from "#ffi/libc/libc.ts";
import { type RadosCluster, RadosError } from "#ffi/librados/librados.ts";
import { type RadosOperation, type RadosOutcome, RadosPool } from "#ffi/librados/pool.ts";
import { connect } from "./connect.ts";
import type { FromRadosWorker, RadosJob, RadosObject, RadosPlace, RadosResult, ToRadosWorker } from "./messages.ts";

declare const self: Worker;

/** Timeouts in seconds. They are below a client's 30 s, so that the client learns the cause. */
const OPTIONS = { rados_osd_op_timeout: "25", rados_mon_op_timeout: "10", client_mount_timeout: "10" };
/** Concurrent reads in one namespace. Further reads are queued. */
const READS_MAX = 256;
/** Concurrent stats during a listing. */
const STATS_AT_ONCE = 64;
const PAUSE_MAX_MS = 0.5;
const PAUSE_PART = 0.1;
const NOTHING: RadosResult = { bytesRead: 0, objects: [], space: null };

interface Pending {
  readonly operation: RadosOperation;
  readonly resolve: (response: RadosOutcome) => void;
}

let cluster: RadosCluster | null = null;
let poolName = "";
const pools = new Map<string, RadosPool>();
let pending: Pending[] = [];
/** Reads that wait because READS_MAX are in flight. */
const readers: (() => void)[] = [];
/** performance.now() of the last operation that was started or completed. */
let lastEventMs = 0;
let isPumping = false;
const nap = new Int32Array(new SharedArrayBuffer(4));

function say(message: FromRadosWorker): void {
  self.postMessage(message);
}

function pump(): void {
  const waiting = pending.filter((one) => {
    if (!one.operation.isComplete) return true;
    one.resolve(one.operation.finish());
    return false;
  });
  const now = performance.now();
  if (waiting.length < pending.length) lastEventMs = now;
  for (const resume of readers.splice(0, pending.length - waiting.length)) resume();
  pending = waiting;
  isPumping = waiting.length > 0;
  if (!isPumping) return;
  const pauseMs = Math.min(PAUSE_MAX_MS, (now - lastEventMs) * PAUSE_PART);
  if (pauseMs > 0) Atomics.wait(nap, 0, 0, pauseMs);
  setImmediate(pump);
}

/** The operation's outcome, or null if there is no such object. @throws RadosError */
async function resultOf(call: string, operation: RadosOperation): Promise<RadosOutcome | null> {
  const response = await new Promise<RadosOutcome>((resolve) => {
    pending.push({ operation, resolve });
    lastEventMs = performance.now();
    if (!isPumping) {
      isPumping = true;
      setImmediate(pump);
    }
  });
  if (response.result === -constants.errno.ENOENT) {
    requirePool();
    if (call !== "write") return null;
  }
  if (response.result < 0) throw new RadosError(call, -response.result);
  return response;
}

/** librados reports a deleted pool as ENOENT, like a missing object, and would open a new pool of the same name without complaint. */
function requirePool(): void {
  if (pools.get("")?.exists === false) throw new Error("the pool was deleted; restore it with its objects, then restart the node");
}

function poolOf(namespace: string): RadosPool {
  if (cluster === null) throw new Error("not connected");
  let pool = pools.get(namespace);
  if (pool === undefined) {
    requirePool();
    pool = new RadosPool(cluster, poolName, namespace, READS_MAX);
    pools.set(namespace, pool);
  }
  return pool;
}

async function read(call: string, pool: RadosPool, ...what: Parameters<RadosPool["read"]>): Promise<RadosOutcome | null> {
  while (!pool.mayRead) await new Promise<void>((resolve) => readers.push(resolve));
  return await resultOf(call, pool.read(...what));
}

async function stat(pool: RadosPool, name: string): Promise<RadosObject | null> {
  const response = await read("stat", pool, name, null);
  return response === null ? null : objectOf(name, response);
}

function objectOf(name: string, { size, mtimeSeconds }: RadosOutcome): RadosObject {
  return { name, bytes: size, modifiedMs: mtimeSeconds * 1_000 };
}

async function list(pool: RadosPool, part: number, parts: number, max: number): Promise<RadosResult | null> {
  let names: string[] | null;
  try {
    names = pool.list(part, parts, max);
  } finally {
    requirePool();
  }
  if (names === null) return null;
  const found: RadosObject[] = [];
  for (let at = 0; at < names.length; at += STATS_AT_ONCE) {
    const objects = await Promise.all(names.slice(at, at + STATS_AT_ONCE).map((name) => stat(pool, name)));
    for (const object of objects) if (object !== null) found.push(object);
  }
  return { ...NOTHING, objects: found };
}

const statsSchema = z.object({
  pools: z.array(z.object({ name: z.string(), stats: z.object({ max_avail: z.number(), stored: z.number() }) })),
});

/** The pool's space from `ceph df`, which accounts for the pool's replication. */
function space(): RadosResult["space"] {
  const { pools } = statsSchema.parse(JSON.parse(cluster?.monCommand({ prefix: "df", format: "json" }) ?? "{}"));
  const stats = pools.find(({ name }) => name === poolName)?.stats;
  // Without a manager daemon there are no statistics: all is 0 then.
  if (stats === undefined || (stats.max_avail === 0 && stats.stored === 0)) return null;
  return { totalBytes: stats.stored + stats.max_avail, freeBytes: stats.max_avail };
}

async function perform(namespace: string, work: RadosJob): Promise<RadosResult | null> {
  const pool = poolOf(namespace);
  const done = (response: RadosOutcome | null): RadosResult | null => (response === null ? null : NOTHING);
  switch (work.what) {
    case "put":
      try {
        return done(await resultOf("write", pool.writeFull(work.name, asPointer(work.memory.address), work.memory.length, work.isNew)));
      } catch (error) {
        if (work.isNew && error instanceof RadosError && error.errno === constants.errno.EEXIST) return null;
        throw error;
      }
    case "delete":
      return done(await resultOf("remove", pool.remove(work.name)));
    case "get": {
      const { address, length } = work.memory;
      const response = await read("read", pool, work.name, { address: asPointer(address), offset: work.offset, length });
      return response === null ? null : { ...NOTHING, bytesRead: response.bytesRead, objects: [objectOf(work.name, response)] };
    }
    case "stat": {
      const object = await stat(pool, work.name);
      return object === null ? null : { ...NOTHING, objects: [object] };
    }
    case "list":
      return await list(pool, work.part, work.parts, work.max);
    case "free":
      return { ...NOTHING, space: space() };
  }
}

function open(place: RadosPlace): void {
  try {
    cluster = connect(place, OPTIONS);
    poolName = place.pool;
    poolOf("");
    say({ kind: "opened", error: null });
  } catch (error) {
    say({ kind: "opened", error: messageOf(error) });
  }
}

function stop(): void {
  // With operations in flight, leave the cleanup to the process's exit.
  if (pending.length === 0) {
    for (const pool of pools.values()) pool.close();
    cluster?.close();
  }
  pools.clear();
  cluster = null;
  say({ kind: "stopped" });
}

self.onmessage = ({ data }: MessageEvent<ToRadosWorker>): void => {
  switch (data.kind) {
    case "open":
      open(data.place);
      break;
    case "job": {
      const { job, namespace, work } = data;
      perform(namespace, work).then(
        (result) => say({ kind: "done", job, result }),
        (error: unknown) => say({ kind: "failed", job, error: messageOf(error), errno: error instanceof RadosError ? error.errno : null }),
      );
      break;
    }
    case "stop":
      stop();
      break;
  }
};
