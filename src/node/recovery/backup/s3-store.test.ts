import { expect, test } from "bun:test";
import { trailerOf } from "#node/chunks/trailer.ts";
import { bucketClient } from "#test/support/stores/s3-buckets.ts";
import { deletesChunks, SCRIPTED_KEYS, ScriptedS3 } from "#test/support/stores/scripted-s3.ts";
import { copyChunks } from "../copy-chunks.ts";
import { openFilesTarget, readFrom } from "./chunk-files.ts";
import { S3Store } from "./s3-store.ts";

const ID = "ab".repeat(32);
const BODY = new Uint8Array(100);
const STORED = Uint8Array.from([...BODY, ...trailerOf(BODY)]);

test("[BACKUP-1] a pruned chunk that a later backup needs again outlasts a late deletion", async () => {
  using s3 = new ScriptedS3();
  const store = new S3Store(bucketClient({ endpoint: s3.endpoint, environment: SCRIPTED_KEYS }, "b"), "");
  const to = { store, directory: "chunks/t" };
  const copied: number[] = [];
  const job = { from: async () => STORED, ids: [Uint8Array.fromHex(ID)], stop: new AbortController().signal };
  const backUp = async () => {
    using target = await openFilesTarget(to);
    await copyChunks({ ...job, to: target, onChunk: (bytes) => void copied.push(bytes), onFault: (id) => expect.unreachable(id) });
  };
  await backUp();
  await store.removeChunks("chunks/t/ab", [ID]);
  expect(s3.bucket.objects.size).toBe(0);

  await backUp();
  const late = s3.delayNext(deletesChunks, { status: 504 });
  await store.removeChunks("chunks/t/ab", [ID]);
  await backUp();
  (await late)();
  expect(await readFrom(to)(ID)).toEqual(STORED);
  await backUp();
  expect(copied).toEqual([STORED.length, STORED.length, STORED.length, 0]);
});
