import { expect, test } from "bun:test";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { TenantSlots } from "#node/disk/disk-slots.ts";
import type { ObjectPlace } from "./object-place.ts";
import { StoreSlots } from "./store-slots.ts";

const BUN_REQUESTS_MAX = 256;
const newPlace = () => ({}) as ObjectPlace;

/** Starts requests that never end. @returns how many are in flight */
function flood(slots: TenantSlots, bytes = 0): number {
  for (let i = 0; i < 300; i++) void slots.use(() => new Promise(() => undefined), bytes);
  return slots.used;
}

test("[NODE-5] a stream has over 64 whole chunks in flight, and another tenant still gets its share", () => {
  const [slots, place] = [new StoreSlots(), newPlace()];
  expect([1, 2].map(() => flood(slots.tenant(place).transfers, SEALED_CHUNK_MAX_BYTES))).toEqual([72, 16]);
});

test("[NODE-5] transfers, lookups and upkeep do not take each other's slots, and a hung store leaves requests for another", () => {
  const slots = new StoreSlots();
  const [hung, other] = [newPlace(), newPlace()].map((place) => Object.values(slots.tenant(place)).map((kind) => flood(kind)));
  expect([hung, other]).toEqual([
    [128, 40, 32],
    [16, 16, 16],
  ]);
  expect([...hung, ...other].reduce((sum, count) => sum + count)).toBeLessThan(BUN_REQUESTS_MAX);
});
