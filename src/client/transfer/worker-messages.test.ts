import { expect, test } from "bun:test";
import { TRANSPORT_ERROR_KINDS, TransportError } from "#common/protocol/errors.ts";
import { decodeError, encodeError } from "./worker-messages.ts";

test.each([...TRANSPORT_ERROR_KINDS])("a worker's TransportError of kind %s keeps its class, kind and message", (kind) => {
  const error = decodeError(structuredClone(encodeError(new TransportError(kind, "the reason"))));
  expect(error).toBeInstanceOf(TransportError);
  expect(error).toMatchObject({ kind, message: "the reason" });
});
