import type { Reply } from "#common/transport/rpc-server/frame-server.ts";
import type { ChunkPart } from "#node/chunks/chunk-store.ts";

/** Sends a part of a chunk, and releases it afterwards. */
export function chunkReply({ bytes, totalBytes, release }: ChunkPart): Reply<"chunkGet"> {
  const reply: Reply<"chunkGet"> = { response: { totalBytes }, body: [bytes] };
  if (release !== undefined) reply.onTaken = release;
  return reply;
}
