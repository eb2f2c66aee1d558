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

type Upload = (id: Uint8Array, body: Uint8Array, restriction?: UploadRestriction) => Promise<string>;

/** A node that has seen no chunk. Each of its uploads returns its requests, and the outcome. */
function newNode(objects: MemoryObjects): Upload {
  const requests: string[] = [];
  const recording = new Proxy(objects, {
    get(target, name) {
      if (name !== "hasExclusiveCreate") requests.push(String(name));
      return target[name].bind(target);
    },
  });
  const store = new ObjectChunkStore(recording, { promised: { bytes: 0 }, space: () => UNKNOWN_SPACE });
  return async (id, body, restriction) => {
    const put = store.put(id, body, false, undefined, restriction);
    const code = await codeOf(put);
    return `${requests.splice(0).join(" ")}: ${code !== "done" ? code : (await put).existed ? "existed" : "created"}`;
  };
}

const upload = (objects: MemoryObjects, body: Uint8Array, restriction?: UploadRestriction) => newNode(objects)(ID, body, restriction);

test.each([undefined, { isReferenced: () => false }])(
  "[GRANT-6] a new small chunk is one request, and a second upload is compared",
  async (rule) => {
    const objects = new MemoryObjects();
    expect(await upload(objects, SMALL, rule)).toBe("create: created");
    expect(await upload(objects, SMALL, rule)).toBe("create stat get: existed");
    expect(await upload(objects, SMALL.with(5, 1), rule)).toBe(`create stat get: ${rule === undefined ? "exists" : "not_authorized"}`);
  },
);

test("a large chunk is looked up first only if the node knows it, or after a duplicate", async () => {
  const [objects, body] = [new MemoryObjects(), new Uint8Array(CHUNK_MAX_BYTES)];
  const [first, second] = [newNode(objects), newNode(objects)];
  for (const [node, id, requests] of [
    [first, 1, "create: created"],
    [first, 1, "stat get: existed"],
    [first, 2, "create: created"],
    [second, 1, "create stat get: existed"],
    [second, 2, "stat get: existed"],
    [second, 3, "stat create: created"],
    [second, 4, "create: created"],
  ] as const)
    expect(await node(ID.with(0, id), body)).toBe(requests);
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
