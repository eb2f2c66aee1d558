import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { KeyHealth } from "./key-health.ts";

const INTERVAL_MS = 500;

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("[OUTAGE-3] a shred is noticed within one interval, also after a check has failed", async () => {
  const events: string[] = [];
  let failure: Error | null = null;
  const call = async () => (failure === null ? { response: { keys: [] } } : Promise.reject(failure));
  using _health = new KeyHealth(
    { call },
    INTERVAL_MS,
    () => events.push("keys"),
    () => events.push("revoked"),
  );
  const eventsOfInterval = async (): Promise<string[]> => {
    jest.advanceTimersByTime(INTERVAL_MS);
    await new Promise((resolve) => setImmediate(resolve));
    return events.splice(0);
  };
  expect(await eventsOfInterval()).toEqual(["keys"]);
  failure = new TransportError("timeout", "no response");
  expect(await eventsOfInterval()).toEqual([]);
  failure = new NodeError("key_revoked");
  expect(await eventsOfInterval()).toEqual(["revoked"]);
});
