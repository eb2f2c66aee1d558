import { expect, test } from "bun:test";
import { discard } from "#common/discard.ts";
import { FsError } from "../posix/errno.ts";
import { withOutageFallback } from "./outage-fallback.ts";

test("a request that fails after the outage began does not start the fallback a second time", async () => {
  let begin = (): void => {};
  const outage = {
    isOn: false,
    onBegin: (listener: () => void) => {
      begin = listener;
      return () => {};
    },
  };
  const request = Promise.withResolvers<number>();
  let fallbacks = 0;
  const result = withOutageFallback(
    outage,
    () => request.promise,
    () => ++fallbacks,
  );
  outage.isOn = true;
  begin();
  request.reject(new FsError("EIO"));
  await request.promise.catch(discard);
  expect([await result, fallbacks]).toEqual([1, 1]);
});
