/** Encodes and decodes whole messages, as ../messages/ declares them. Both directions validate every field, and decoding rejects trailing data. */

import { NODE_ERRORS, NodeError, type NodeErrorCode, ProtocolError, REFUSAL_REASONS } from "../errors.ts";
import { FLAG_ERROR, FLAG_RESPONSE, finishFrame, type UnknownOp } from "../frame.ts";
import { OPERATIONS, type OpName, type RequestOf, type ResponseOf } from "../messages.ts";
import { errorOf13 } from "../protocol-13.ts";
import { inline, type Operation, optional, struct, type Tuple, text } from "./fields.ts";
import { packMessage, packParts, unpackMessage } from "./msgpack.ts";

/** Error texts are truncated to this length. */
const ERROR_TEXT_MAX_LENGTH = 1_000;
const errorText = text(ERROR_TEXT_MAX_LENGTH);
const errorMessage = struct(
  { code: errorText, message: errorText, detail: optional(inline(struct({ reason: errorText, subject: errorText }))) },
  { ignoresMore: true },
);

const operations: { readonly [O in OpName]: Operation<RequestOf<O>, ResponseOf<O>> } = OPERATIONS;

/** A field that exceeds a limit during encoding is the caller's bug, so it becomes a RangeError. */
function encode<T>(op: OpName, form: Tuple<T>, message: T): [Uint8Array, ...Uint8Array[]] {
  try {
    return packParts(form.encode(message, op));
  } catch (error) {
    throw error instanceof ProtocolError ? new RangeError(`${op}: ${error.message}`) : error;
  }
}

/**
 * A whole request, ready to send: the parts of `body` are in the result uncopied.
 * @throws RangeError when a field or the body breaks a limit
 */
export function encodeRequestFrame<O extends OpName>(
  op: O,
  requestId: number,
  request: RequestOf<O>,
  body?: readonly Uint8Array[],
): Uint8Array[] {
  return finishFrame(encode(op, operations[op].request, request), op, 0, requestId, body);
}

/** Like encodeRequestFrame, for a response. Its long byte strings are not copied either. */
export function encodeResponseFrame<O extends OpName>(
  op: O,
  requestId: number,
  response: ResponseOf<O>,
  body?: readonly Uint8Array[],
): Uint8Array[] {
  return finishFrame(encode(op, operations[op].response, response), op, FLAG_RESPONSE, requestId, body);
}

/** An error response. A peer of protocol 13 accepts no `detail`. */
export function encodeErrorFrame(
  op: OpName | UnknownOp,
  requestId: number,
  code: NodeErrorCode,
  message: string,
  detail?: Pick<NodeError, "reason" | "subject">,
): Uint8Array[] {
  const fields = [code, message.slice(0, ERROR_TEXT_MAX_LENGTH), ...(detail === undefined ? [] : [detail.reason ?? "", detail.subject])];
  return finishFrame([packMessage(fields)], op, FLAG_RESPONSE | FLAG_ERROR, requestId, undefined);
}

/** The response to a request that only a newer release knows. */
export function encodeUnknownOpFrame(op: UnknownOp, requestId: number): Uint8Array[] {
  return encodeErrorFrame(op, requestId, "bad_request", `request ${op} is unknown to this release of kiseki: upgrade it`);
}

/**
 * Decodes a request. Byte strings share the memory of `header`, so copy any that you keep for long.
 * @throws ProtocolError
 */
export function decodeRequest<O extends OpName>(op: O, header: Uint8Array): RequestOf<O> {
  return operations[op].request.decode(unpackMessage(header), op);
}

/** Like decodeRequest, for a response. */
export function decodeResponse<O extends OpName>(op: O, header: Uint8Array): ResponseOf<O> {
  return operations[op].response.decode(unpackMessage(header), op);
}

/** Decodes an error response. */
export function decodeError(header: Uint8Array): NodeError {
  const { code: sentCode, message, detail } = errorMessage.decode(unpackMessage(header), "error");
  // A code of a newer release fails its request, not the connection.
  const code = NODE_ERRORS.find((known) => known === sentCode) ?? "bad_request";
  if (detail === undefined) return errorOf13(code, message);
  return new NodeError(code, message, {
    reason: REFUSAL_REASONS.find((known) => known === detail.reason) ?? null,
    subject: detail.subject,
  });
}
