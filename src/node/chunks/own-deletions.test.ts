import { expect, test } from "bun:test";
import { OwnDeletions } from "./own-deletions.ts";

test("a receipt counts only if its upload was admitted after the chunk's last deletion", () => {
  const deletions = new OwnDeletions();
  const [names, others] = [deletions.names("acme"), deletions.names("other")];
  const before = deletions.revision;
  names.deleted(["a", "late"], new Set(["late"]));
  expect([names.isSince("a", before), names.isSince("b", before), others.isSince("a", before)]).toEqual([false, true, true]);
  names.deleted(["late"], new Set());
  expect([names.isSince("a", deletions.revision), names.isSince("late", deletions.revision)]).toEqual([true, false]);
});

test("a deletion that is forgotten rejects all older receipts", () => {
  const deletions = new OwnDeletions();
  const names = deletions.names("acme");
  names.deleted(["a"], new Set());
  names.deleted(
    Array.from({ length: 65_536 }, (_, i) => `${i}`),
    new Set(),
  );
  expect([names.isSince("a", 0), names.isSince("b", 0), names.isSince("a", 1)]).toEqual([false, false, true]);
});
