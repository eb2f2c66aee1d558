/** A Worker that moves chunks: its own connection, its own keys, the shared arena. TransferPool starts it. */
import { KeyRing, wipeMaterial } from "../crypto/key-ring.ts";
import { ReplySlots } from "../process/reply-slots.ts";
import { ChunkPipeline } from "./chunk-pipeline.ts";
import { DataConnection } from "./data-connection.ts";
import { TransferCounts } from "./transfer-counts.ts";
import { type FromWorker, type Job, packError, type StartMessage, type ToWorker } from "./worker-messages.ts";

declare const self: Worker;

interface Running {
  readonly keys: KeyRing;
  readonly connection: DataConnection;
  readonly pipeline: ChunkPipeline;
  readonly replySlots: ReplySlots;
  readonly isWoken: Int32Array;
}

let running: Running | null = null;

function post(message: FromWorker): void {
  self.postMessage(message);
}

function start({ arena, keys: material, node, limits, counts, replies, isWoken }: StartMessage): Running {
  const keys = KeyRing.fromMaterial(material);
  wipeMaterial(material);
  const connection = new DataConnection(node, new TransferCounts(counts), (message) => post({ kind: "log", message }));
  const buffers = { large: limits.put, small: limits.small };
  const replySlots = new ReplySlots(replies);
  const pipeline = new ChunkPipeline({ arena, keys, node: connection.node, buffers, betweenBlocks: replySlots.writeQueued });
  return { keys, connection, pipeline, replySlots, isWoken };
}

function writeReplies({ replySlots, isWoken }: Running): void {
  // First, so that a reply which is queued from now on sends another message.
  Atomics.store(isWoken, 0, 0);
  replySlots.writeQueued();
}

async function run(id: number, job: Job, timeoutMs: number): Promise<void> {
  try {
    if (running === null) throw new Error("the chunk worker got a job before its start message");
    if (job.kind === "put") {
      post({ kind: "done", id, ref: await running.pipeline.put(job.cells, job.bytes, timeoutMs, job.under) });
    } else {
      await running.pipeline.get(job.ref, job.firstBlock, job.cells, timeoutMs);
      post({ kind: "done", id, ref: null });
    }
  } catch (error) {
    post({ kind: "failed", id, error: packError(error) });
  }
}

async function close(): Promise<void> {
  await running?.connection.close();
  running?.keys.wipe();
  running = null;
  post({ kind: "closed" });
}

self.onmessage = ({ data }: MessageEvent<ToWorker>): void => {
  if (data.kind === "job") {
    void run(data.id, data.job, data.timeoutMs);
  } else if (data.kind === "reply") {
    if (running !== null) writeReplies(running);
  } else if (data.kind === "populate") {
    running?.pipeline.populate(data.firstCell, data.endCell);
  } else if (data.kind === "start") {
    running = start(data);
    post({ kind: "ready" });
  } else if (data.kind === "keys") {
    running?.keys.addMaterial(data.keys);
    wipeMaterial(data.keys);
  } else {
    void close();
  }
};
