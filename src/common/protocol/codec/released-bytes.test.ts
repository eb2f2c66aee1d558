/**
 * released-bytes.txt has at least one frame for each form of each message: the operation, the side, the frame in hexadecimal, and the
 * message. A line stays as long as the release before can send it. Add lines for a new operation or field.
 */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { FRAME_FIXED_BYTES } from "../frame.ts";
import { OP_NAMES, type OpName } from "../messages.ts";
import { decodeRequest, decodeResponse, encodeRequestFrame, encodeResponseFrame } from "./codec.ts";

const REQUEST_ID = 7;
const SIDES = {
  request: { decode: decodeRequest, encode: encodeRequestFrame },
  response: { decode: decodeResponse, encode: encodeResponseFrame },
};

const samples = readFileSync(join(import.meta.dir, "released-bytes.txt"), "utf8")
  .trimEnd()
  .split("\n")
  .map((line) => {
    const [op, side, frame, ...message] = line.split(" ");
    return { op: op as OpName, side: side as keyof typeof SIDES, frame, message: JSON.parse(message.join(" ")) };
  });

/** The message as the file has it: JSON, with texts for the values that JSON lacks. */
function asJson(message: unknown): unknown {
  const replace = (_key: string, value: unknown): unknown =>
    value instanceof Uint8Array
      ? `0x${value.toHex()}`
      : typeof value === "bigint"
        ? `${value}n`
        : value === undefined
          ? "undefined"
          : value;
  return JSON.parse(JSON.stringify(message, replace));
}

test("released frames decode to the same messages, and these encode to the same bytes", () => {
  for (const { op, side, frame, message } of samples) {
    const decoded = SIDES[side].decode(op, Uint8Array.fromHex(frame).subarray(FRAME_FIXED_BYTES));
    expect(asJson(decoded), `${op} ${side}`).toEqual(message);
    expect(Buffer.concat(SIDES[side].encode(op, REQUEST_ID, decoded)).toHex(), `${op} ${side}`).toBe(frame);
  }
});

test("the request and the response of every operation have a frame", () => {
  const expected = OP_NAMES.flatMap((op) => [`${op} request`, `${op} response`]);
  expect(new Set(samples.map(({ op, side }) => `${op} ${side}`))).toEqual(new Set(expected));
});
