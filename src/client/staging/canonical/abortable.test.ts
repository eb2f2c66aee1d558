import { expect, spyOn, test } from "bun:test";
import { abortable } from "./abortable.ts";

test("work that starts after the abort may fail without an unhandled rejection", async () => {
  const work = Promise.withResolvers<void>();
  const handled = spyOn(work.promise, "catch");
  await expect(abortable(work.promise, AbortSignal.abort(new Error("cancelled")))).rejects.toThrow("cancelled");
  expect(handled).toHaveBeenCalled();
  work.reject(new Error("the node is gone"));
});
