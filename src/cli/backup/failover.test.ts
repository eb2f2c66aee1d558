import { expect, mock, spyOn, test } from "bun:test";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { OwnerLost } from "#node/recovery/backup/cluster-snapshot.ts";
import { retryAfterFailover } from "./failover.ts";

/** Cancels the pause between two attempts. */
const NO_PAUSE = { leaseSeconds: -3 };

test.each([
  [new OwnerLost("no node serves tenant t"), 3],
  [new TransportError("unreachable", "connection refused"), 3],
  [new NodeError("moved", "another node owns the tenant"), 3],
  [new TransportError("tls", "the certificate was rejected"), 1],
  [new NodeError("no_space", "the object store is full"), 1],
  [new Error("another backup is writing to this place"), 1],
])("[BACKUP-36] with two retries, %p is tried %d times", async (error, attempts) => {
  using lines = spyOn(process.stderr, "write").mockReturnValue(true);
  const attempt = mock(() => Promise.reject(error));
  await expect(retryAfterFailover(NO_PAUSE, 2, new AbortController().signal, attempt)).rejects.toBe(error);
  expect([attempt.mock.calls.length, lines.mock.calls.length]).toEqual([attempts, attempts - 1]);
});
