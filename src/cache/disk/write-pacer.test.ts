import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { MIB } from "../../protocol/limits.ts";
import { isSlowWrite, WritePacer } from "./write-pacer.ts";

beforeEach(() => jest.useFakeTimers());
afterEach(() => jest.useRealTimers());

test("a write is slow only if it is both long and far below a disk's bandwidth", () => {
  expect(isSlowWrite(4096, 10)).toBeFalse();
  expect(isSlowWrite(4 * MIB, 40)).toBeFalse();
  expect(isSlowWrite(MIB / 2, 30)).toBeTrue();
  expect(isSlowWrite(2 * MIB, 120)).toBeTrue();
});

test.each([
  [20, 120],
  [5_000, 250],
])("after a slow write of %d ms, writing resumes in %d ms", (slowMs, pauseMs) => {
  const onOpen = jest.fn();
  const pacer = new WritePacer(onOpen);
  pacer.begun(2 * MIB);
  pacer.slow(slowMs);
  pacer.ended(2 * MIB);
  jest.advanceTimersByTime(pauseMs - 1);
  expect([pacer.isOpen, onOpen.mock.calls.length]).toEqual([false, 0]);
  jest.advanceTimersByTime(1);
  expect([pacer.isOpen, onOpen.mock.calls.length]).toEqual([true, 1]);
});

test("after a pause, one small write probes the disk, and each fast write widens the window", () => {
  const onOpen = jest.fn();
  const pacer = new WritePacer(onOpen);
  pacer.slow(20);
  jest.advanceTimersByTime(120);
  const sizes = [];
  for (let i = 0; i < 8; i++) {
    const bytes = pacer.windowBytes;
    sizes.push(bytes / MIB);
    pacer.begun(bytes);
    expect(pacer.isOpen).toBeFalse();
    pacer.ended(bytes);
  }
  expect(sizes).toEqual([0.5, 1, 2, 4, 8, 16, 32, 32]);
  expect(onOpen).toHaveBeenCalledTimes(9);
});

test("a pause that ends during a write waits for that write", () => {
  const onOpen = jest.fn();
  const pacer = new WritePacer(onOpen);
  pacer.begun(4 * MIB);
  pacer.slow(20);
  jest.advanceTimersByTime(120);
  expect(onOpen).not.toHaveBeenCalled();
  pacer.ended(4 * MIB);
  expect(onOpen).toHaveBeenCalledTimes(1);
});
