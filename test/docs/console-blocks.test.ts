import { expect, test } from "bun:test";
import { linesNotPrinted } from "./console-blocks.ts";

const PRINTED = "serial 5c3f09ab12  expires 2026-12-30\nstaged /train: 1,000 files, 10.6 KiB\ndone\n";

test("a guide's output may differ in figures and alignment, and omit lines and text", () => {
  expect(linesNotPrinted("serial deadbeef00 expires 2027-01-01\n...\ndone\n", PRINTED)).toEqual([]);
  expect(linesNotPrinted("staged ... files, 2 GiB\n", PRINTED)).toEqual([]);
});

test("another word, a cut line and another order are reported", () => {
  expect(linesNotPrinted("cached /train: 1 files, 1 B\nserial\n", PRINTED)).toEqual(["cached /train: 1 files, 1 B", "serial"]);
  expect(linesNotPrinted("done\nstaged ...\n", PRINTED)).toEqual(["staged ..."]);
});
