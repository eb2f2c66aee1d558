import { expect, spyOn, test } from "bun:test";
import { DiskShare } from "./disk-share.ts";

/** Starts `count` pieces at once, and returns their peak concurrency. */
async function together(pieces: (work: () => Promise<void>) => Promise<void>, count: number): Promise<number> {
  let underWay = 0;
  let most = 0;
  const work = async () => {
    most = Math.max(most, ++underWay);
    await Bun.sleep(2);
    underWay--;
  };
  await Promise.all(Array.from({ length: count }, () => pieces(work)));
  return most;
}

test("a lone tenant writes without limit, and competing tenants write one piece at a time", async () => {
  // Otherwise a stall of this process would look like an idle tenant.
  using _ = spyOn(performance, "now").mockReturnValue(0);
  const disk = new DiskShare();
  const [heavy, other] = [disk.tenant("heavy"), disk.tenant("other")];
  expect(disk.tenant("heavy")).toBe(heavy);
  await heavy.use(() => Promise.resolve());
  expect(heavy.isAlone).toBeTrue();
  expect(await together((work) => heavy.piece(work), 5)).toBe(5);

  await other.use(() => Promise.resolve());
  expect(heavy.isAlone).toBeFalse();
  expect(await together((work) => heavy.piece(work), 5)).toBe(1);
  // A failed piece does not block the others.
  const failing = heavy.piece(() => Promise.reject(new Error("disk")));
  const next = heavy.piece(() => Promise.resolve());
  await expect(failing).rejects.toThrow("disk");
  await next;
});
