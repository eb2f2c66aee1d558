import { expect, test } from "bun:test";
import { close, seqpacketPair, write } from "#ffi/libc/libc.ts";
import { IdleSleep } from "./idle-sleep.ts";

test("input ends the sleep, and input that is already there prevents it", async () => {
  const [device, kernel] = seqpacketPair();
  const woken = Promise.withResolvers<void>();
  let wakes = 0;
  const sleep = new IdleSleep(device, () => {
    wakes++;
    woken.resolve();
  });
  expect(sleep.begin()).toBe(true);
  write(kernel, new Uint8Array(1));
  await woken.promise;
  expect(sleep.begin()).toBe(false);
  sleep.wake();
  expect(wakes).toBe(1);
  close(device);
  close(kernel);
});
