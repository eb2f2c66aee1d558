import { afterEach, expect, jest, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { ALLOWANCE_VALID_MS, Allowances } from "./allowances.ts";

afterEach(() => jest.useRealTimers());

const NO_BOUND = Number.POSITIVE_INFINITY;
const returns = async (): Promise<boolean> => true;
const hangs = (): Promise<boolean> => new Promise(() => {});

test("[GRANT-5] all allowances together take at most half of the tenant's free space, and of each grant's", () => {
  const allowances = new Allowances();
  for (const [serial, ofGrant] of [["0a", 400 * MIB] as const, ["0b", NO_BOUND] as const]) {
    const offer = () => allowances.offer(serial, { ofTenant: 1_000 * MIB, ofGrant }, 0, 4);
    for (let bytes = offer(); bytes > 0; bytes = offer()) allowances.add(serial, bytes, returns);
  }
  expect(allowances.bytesOf("0a")).toBeWithin(168 * MIB, 200 * MIB);
  expect(allowances.bytes).toBeWithin(468 * MIB, 500 * MIB);
});

test("a recall ends only the allowances of its grant, which gets no new one until the waiting request has had its turn", async () => {
  jest.useFakeTimers();
  const allowances = new Allowances();
  const offer = (serial: string) => allowances.offer(serial, { ofTenant: NO_BOUND, ofGrant: NO_BOUND }, 0, 1);
  allowances.add("0a", 10, returns);
  allowances.add("0b", 20, hangs);
  await allowances.recall("0a");
  expect([allowances.bytes, offer("0a"), offer("0b")]).toEqual([20, 0, 1_024 * MIB]);
  jest.advanceTimersByTime(1_000);
  expect(offer("0a")).toBe(1_024 * MIB);
});

test("the allowance of a node that never responds ends after its time, and no earlier", async () => {
  jest.useFakeTimers();
  const allowances = new Allowances();
  allowances.add("", 10, hangs);
  const recalled = allowances.recall();
  jest.advanceTimersByTime(ALLOWANCE_VALID_MS);
  expect(allowances.bytes).toBe(10);
  jest.advanceTimersByTime(5_000);
  await recalled;
  expect([allowances.bytes, allowances.bytesOf("")]).toEqual([0, 0]);
});
