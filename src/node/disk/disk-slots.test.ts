import { expect, test } from "bun:test";
import { DiskSlots, type TenantSlots } from "./disk-slots.ts";

/** Operations that complete on request. */
function makeWork() {
  const running = new Map<string, () => void>();
  return {
    start(tenant: TenantSlots, name: string, count: number, bytes = 0): void {
      for (let n = 1; n <= count; n++) void tenant.use(() => new Promise<void>((resolve) => running.set(`${name}${n}`, resolve)), bytes);
    },
    /** Ends these operations, and returns those that run afterwards. */
    async after(...names: string[]): Promise<string> {
      for (const name of names) {
        running.get(name)?.();
        running.delete(name);
      }
      await Bun.sleep(0);
      return [...running.keys()].sort().join(" ");
    },
  };
}

test("[NODE-5] a tenant borrows all slots but one share, which a newcomer gets at once", async () => {
  const slots = new DiskSlots(6, 2);
  const { start, after } = makeWork();
  start(slots.tenant(), "a", 9);
  expect(await after()).toBe("a1 a2 a3 a4");
  start(slots.tenant(), "b", 9);
  expect(await after()).toBe("a1 a2 a3 a4 b1 b2");
  expect(await after("a1", "a2")).toBe("a3 a4 b1 b2");
  expect(await after("b1")).toBe("a3 a4 b2 b3");
});

test("[NODE-5] a free slot goes to the waiting tenant that uses the fewest, and in turn among equals", async () => {
  const slots = new DiskSlots(3, 2);
  const { start, after } = makeWork();
  for (const name of ["a", "b", "c", "d"]) start(slots.tenant(), name, 3);
  expect(await after()).toBe("a1 a2 b1");
  expect(await after("a1")).toBe("a2 b1 c1");
  expect(await after("a2")).toBe("a3 b1 c1");
  expect(await after("b1")).toBe("a3 b2 c1");
  expect(await after("c1")).toBe("a3 b2 d1");
});

test("[NODE-5] bytes are limited, and small operations do not overtake a large one", async () => {
  const slots = new DiskSlots(100, 1, { max: 50, lentMax: 30 });
  const { start, after } = makeWork();
  start(slots.tenant(), "a", 5, 10);
  expect(await after()).toBe("a1 a2 a3");
  start(slots.tenant(), "b", 1, 35);
  start(slots.tenant(), "c", 1, 1);
  expect(await after("a1")).toBe("a2 a3");
  expect(await after("a2")).toBe("a3 b1 c1");
});

test("[NODE-5] a tenant that may not borrow keeps to its share", async () => {
  let mayBorrow = false;
  const { start, after } = makeWork();
  start(
    new DiskSlots(6, 2).tenant(() => mayBorrow),
    "a",
    9,
  );
  expect(await after()).toBe("a1 a2");
  mayBorrow = true;
  expect(await after("a1")).toBe("a2 a3 a4 a5");
});

test("a failed operation releases its slot", async () => {
  const slots = new DiskSlots(1, 1);
  const tenant = slots.tenant();
  const failed = tenant.use(() => Promise.reject(new Error("disk")));
  const after = tenant.use(async () => "done");
  await expect(failed).rejects.toThrow("disk");
  expect(await after).toBe("done");
});
