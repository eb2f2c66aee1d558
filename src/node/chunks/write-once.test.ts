/** The requests of an upload to an object store. testing/conformance.ts checks the outcomes on every store. */
import { expect, spyOn, test } from "bun:test";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { UploadRestriction } from "./chunk-store.ts";
import { ObjectChunkStore } from "./objects/object-chunk-store.ts";
import { UNKNOWN_SPACE } from "./objects/object-place.ts";
import { codeOf } from "./testing/conformance.ts";
import { MemoryObjects } from "./testing/memory-objects.ts";

const ID = new Uint8Array(32).fill(1);
const SMALL = new Uint8Array(110_000);

/** Uploads as a node that has not seen the chunk. @returns its requests, and the outcome */
async function upload(objects: MemoryObjects, body: Uint8Array, restriction?: UploadRestriction): Promise<string> {
  const requests: string[] = [];
  const recording = new Proxy(objects, {
    get(target, name) {
      if (name !== "hasExclusiveCreate") requests.push(String(name));
      return target[name].bind(target);
    },
  });
  const store = new ObjectChunkStore(recording, { promised: { bytes: 0 }, space: () => UNKNOWN_SPACE });
  const put = store.put(ID, body, false, undefined, restriction);
  const code = await codeOf(put);
  return `${requests.join(" ")}: ${code !== "done" ? code : (await put).existed ? "existed" : "created"}`;
}

test.each([undefined, { isReferenced: () => false }])(
  "[GRANT-6] a new small chunk is one request, and a second upload is compared",
  async (rule) => {
    const objects = new MemoryObjects();
    expect(await upload(objects, SMALL, rule)).toBe("create: created");
    expect(await upload(objects, SMALL, rule)).toBe("create stat get: existed");
    expect(await upload(objects, SMALL.with(5, 1), rule)).toBe(`create stat get: ${rule === undefined ? "exists" : "not_authorized"}`);
  },
);

test("a large chunk is not uploaded if the store has it", async () => {
  const [objects, body] = [new MemoryObjects(), new Uint8Array(CHUNK_MAX_BYTES)];
  expect([await upload(objects, body), await upload(objects, body)]).toEqual(["stat create: created", "stat get: existed"]);
});

test("[GRANT-6] nothing is written first if the store might replace the chunk, or a namespace might refer to it", async () => {
  const objects = new MemoryObjects();
  const unknown = { isReferenced: () => Promise.reject(new NodeError("damaged")) };
  expect(await upload(objects, SMALL, { isReferenced: () => true })).toBe("stat stat: not_authorized");
  expect(await upload(objects, SMALL, unknown)).toBe("stat: damaged");
  await upload(objects, SMALL);
  expect(await upload(objects, SMALL, unknown)).toBe("stat get: existed");
  spyOn(objects, "hasExclusiveCreate").mockResolvedValue(false);
  expect(await upload(objects, SMALL.with(5, 1))).toBe("stat get: exists");
});

test("a full store takes a duplicate", async () => {
  const objects = new MemoryObjects();
  await upload(objects, SMALL);
  spyOn(objects, "create").mockRejectedValue(new NodeError("no_space"));
  expect(await upload(objects, SMALL)).toBe("create stat get: existed");
});
