/**
 * Puts a frame's head into the `roomBytes` before its body, if it fits. The frame then takes one write, and the connection need not copy
 * the body to get that.
 */
export function joinInPlace(parts: Uint8Array[], roomBytes: number): Uint8Array[] {
  const [head, body] = parts;
  if (parts.length !== 2 || head === undefined || body === undefined || head.length > roomBytes) return parts;
  const frame = new Uint8Array(body.buffer, body.byteOffset - head.length, head.length + body.length);
  frame.set(head);
  return [frame];
}
