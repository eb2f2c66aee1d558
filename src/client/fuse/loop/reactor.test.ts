import { expect, test } from "bun:test";
import { close, seqpacketPair, write } from "#ffi/libc/libc.ts";
import { serve } from "./reactor.ts";

/** Ends a loop that starves the event loop, so that its test fails instead of hanging. */
const REQUESTS_MAX = 5_000_000;

/** Serves a stream whose next request arrives whenever the loop waits. It ends when `onRequest` returns true. */
async function serveStream(onRequest: (count: number) => boolean): Promise<number> {
  const [device, kernel] = seqpacketPair();
  write(kernel, new Uint8Array(1));
  let count = 0;
  let hasWaited = false;
  const source = {
    fd: device,
    inputFd: device,
    inFlight: 0,
    ended: false,
    // The loop asks before each wait.
    get isPaused() {
      hasWaited = true;
      return false;
    },
    handleOne() {
      if (!hasWaited || source.ended) return false;
      hasWaited = false;
      source.ended = onRequest(++count) || count === REQUESTS_MAX;
      return true;
    },
  };
  await serve(source);
  close(device);
  close(kernel);
  return count;
}

test("timers and immediates run during a stream that never pauses", async () => {
  let hasRun = false;
  const count = await serveStream((request) => {
    if (request === 1) setTimeout(() => setImmediate(() => (hasRun = true)), 10);
    return hasRun;
  });
  expect(count).toBeLessThan(REQUESTS_MAX);
});

test("the promises of a stream's request settle before the next one", async () => {
  const events: string[] = [];
  await serveStream((request) => {
    events.push(`request ${request}`);
    void Promise.resolve()
      .then(() => Promise.resolve())
      .then(() => events.push(`settled ${request}`));
    return request === 3;
  });
  expect(events.slice(0, 5)).toEqual(["request 1", "settled 1", "request 2", "settled 2", "request 3"]);
});
