import { expect, test } from "bun:test";
import { KIB } from "../../protocol/limits.ts";
import { WritePacer } from "./write-pacer.ts";

/** The pauses after writes of [KiB, ms, ms of that without a CPU]. */
function pausesAfter(writes) {
  const pauses = [];
  let nowMs = 0;
  let waitedMs = 0;
  const pacer = new WritePacer((ms) => pauses.push(ms), { nowMs: () => nowMs, waitedMs: () => waitedMs });
  for (const [kib, ms, withoutCpuMs = 0] of writes) {
    const written = pacer.write(() => {
      nowMs += ms;
      waitedMs += withoutCpuMs;
      return kib * KIB;
    });
    expect(written).toBe(kib * KIB);
    nowMs += 1_000;
  }
  return pauses;
}

test("each slow write is followed by a pause of six times its length, up to 250 ms", () => {
  expect(
    pausesAfter([
      [512, 1],
      [512, 30],
      [512, 1],
      [512, 5_000],
    ]),
  ).toEqual([180, 250]);
});

test("a disk that is steadily above 20 MiB/s never pauses, with large writes or small ones", () => {
  expect(pausesAfter(Array(100).fill([512, 20]))).toEqual([]);
  expect(pausesAfter(Array(100).fill([4, 3]))).toEqual([]);
});

test("small slow writes add up", () => {
  expect(pausesAfter(Array(6).fill([64, 10]))).toEqual([180, 180]);
});

test("waiting for a CPU is not the disk's time", () => {
  expect(
    pausesAfter([
      [512, 100, 99],
      [512, 100, 70],
    ]),
  ).toEqual([180]);
});
