/** The patterns and texts here are those of 0.10.0, so they must not be adapted to a new wording. */
import { expect, test } from "bun:test";
import { decodeError, encodeErrorFrame } from "./codec/codec.ts";
import { NodeError } from "./errors.ts";
import { FRAME_FIXED_BYTES } from "./frame.ts";
import { unmigratedError } from "./model/migration.ts";
import { errorOf13, flagsOf13 } from "./protocol-13.ts";
import { chunkRefused, inodeOfLostLock, isChunkRefused, lockLost, moved } from "./refusals.ts";

const ID = new Uint8Array(32).fill(0xab);
const ACTED_ON = [
  moved("[::1]:9100"),
  moved(""),
  lockLost(2 ** 40),
  chunkRefused("exists", ID, "differs"),
  chunkRefused("not_authorized", ID, "differs"),
  unmigratedError("acme"),
  new NodeError("not_authorized", "the grant has expired", { reason: "grant_ended" }),
  new NodeError("not_authorized", "the grant was revoked", { reason: "grant_ended" }),
  new NodeError("not_authorized", "the grant is read-only"),
];

const meaningOf = ({ code, reason, subject }: NodeError): unknown[] => [code, reason, subject];
const received = (parts: Uint8Array[]): NodeError => decodeError(Buffer.concat(parts).subarray(FRAME_FIXED_BYTES));

test("a client of 0.10.0 finds its flags, and can parse this node's texts", () => {
  expect([flagsOf13(false).length, flagsOf13(true).length]).toEqual([44, 45]);
  expect(moved("node1:9100").message).toBe("node1:9100");
  expect(/\binode (\d+):/.exec(lockLost(2 ** 40).message)?.[1]).toBe("1099511627776");
  expect(chunkRefused("exists", ID, "differs").message).toContain("ab".repeat(32));
  expect(unmigratedError("acme")).toMatchObject({
    code: "bad_request",
    message: expect.stringMatching(/kiseki migrate --data-addr HOST:PORT --credentials FILE$/),
  });
});

test("a refusal means the same by its text in protocol 13, and with any text in protocol 14", () => {
  for (const error of ACTED_ON) {
    expect(meaningOf(received(encodeErrorFrame("get", 1, error.code, error.message)))).toEqual(meaningOf(error));
    for (const { message } of ACTED_ON)
      expect(meaningOf(received(encodeErrorFrame("get", 1, error.code, message, error)))).toEqual(meaningOf(error));
  }
});

test("this client parses the texts of 0.10.0, and no others", () => {
  const lost = "inode 7: its locks were granted to another session while this one was unreachable";
  expect([errorOf13("lock_lost", lost), errorOf13("io", lost), errorOf13("lock_lost", ""), null].map(inodeOfLostLock)).toEqual([
    7,
    null,
    null,
    null,
  ]);
  const ofChunk = `chunk ${ID.toHex()} exists with other content`;
  const errors = [errorOf13("exists", ofChunk), errorOf13("not_authorized", ofChunk), errorOf13("damaged", ofChunk)];
  expect(errors.map((error) => isChunkRefused(error, ID))).toEqual([true, true, false]);
});
