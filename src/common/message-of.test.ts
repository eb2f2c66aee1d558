import { expect, test } from "bun:test";
import { messageOf } from "./message-of.ts";

test("failed cleanups do not hide the message of the error that came before them", () => {
  const inner = new SuppressedError(new Error("first cleanup"), new Error("cause"));
  expect(messageOf(new SuppressedError(new Error("second cleanup"), inner))).toBe("cause");
});
