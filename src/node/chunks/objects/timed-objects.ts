/** A tenant's objects, with each request to the store counted and timed. Its retries are part of a request. */
import { NodeError } from "#common/protocol/errors.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import type { BatchDeletion, ObjectDirectory } from "./object-directory.ts";

async function timed<T>(operation: keyof ObjectDirectory, request: () => Promise<T>, bytesOf?: (result: T) => number): Promise<T> {
  const record = nodeCounts.objectRequests.of(operation);
  const begunMs = performance.now();
  try {
    const result = await request();
    record.ended(performance.now() - begunMs, null, bytesOf?.(result));
    return result;
  } catch (error) {
    record.ended(performance.now() - begunMs, error instanceof NodeError ? error.code : "io");
    throw error;
  }
}

/** Each deleted object counts as a request, as Amazon's rate limits count it. A failed batch counts once. */
async function timedBatch(request: () => Promise<BatchDeletion>): Promise<BatchDeletion> {
  const record = nodeCounts.objectRequests.of("delete");
  const begunMs = performance.now();
  try {
    const result = await request();
    for (const _ of result.deleted) record.ended(performance.now() - begunMs, null);
    return result;
  } catch (error) {
    record.ended(performance.now() - begunMs, error instanceof NodeError ? error.code : "io");
    throw error;
  }
}

/** Results and errors are those of `objects`. */
export function timedObjects(objects: ObjectDirectory): ObjectDirectory {
  return {
    put: (name, body, trailer) =>
      timed(
        "put",
        () => objects.put(name, body, trailer),
        () => body.length + trailer.length,
      ),
    create: (name, body, trailer) =>
      timed(
        "put",
        () => objects.create(name, body, trailer),
        () => body.length + trailer.length,
      ),
    get: (name, offset, length, take) =>
      timed(
        "get",
        () => objects.get(name, offset, length, take),
        (part) => part?.bytes.length ?? 0,
      ),
    hasExclusiveCreate: () => objects.hasExclusiveCreate(),
    stat: (name) => timed("stat", () => objects.stat(name)),
    delete: (name, attempts) => timed("delete", () => objects.delete(name, attempts)),
    deleteBatch: (names, attempts) => timedBatch(() => objects.deleteBatch(names, attempts)),
    list: (part, cursor) => timed("list", () => objects.list(part, cursor)),
  };
}
