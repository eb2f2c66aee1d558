/** The wire format of Protocol Buffers, as far as etcd's messages use it: varints and length-delimited fields (protobuf.dev/programming-guides/encoding). */

const VARINT = 0;
const FIXED64 = 1;
const DELIMITED = 2;
const FIXED32 = 5;

/** Byte strings are copied once, by finish(), however deep they are nested. */
export class ProtoWriter {
  /** A number is one byte. */
  readonly #parts: (number | Uint8Array | ProtoWriter)[] = [];
  #length = 0;

  #byte(byte: number): void {
    this.#parts.push(byte);
    this.#length++;
  }

  /** Of a tag or a length: below 2^32. */
  #varint(value: number): void {
    let rest = value;
    for (; rest >= 0x80; rest >>>= 7) this.#byte((rest & 0x7f) | 0x80);
    this.#byte(rest);
  }

  /** Zero, the default, is left out. */
  number(field: number, value: number | bigint | boolean): this {
    let rest = BigInt.asUintN(64, BigInt(value));
    if (rest === 0n) return this;
    this.#varint((field << 3) | VARINT);
    for (; rest > 0xffffffffn; rest >>= 7n) this.#byte(Number(rest & 0x7fn) | 0x80);
    this.#varint(Number(rest));
    return this;
  }

  /** An empty value is written, too: in a repeated field, or a choice, it means something. */
  bytes(field: number, value: Uint8Array | string): this {
    const bytes = typeof value === "string" ? Buffer.from(value) : value;
    return this.#delimited(field, bytes, bytes.length);
  }

  /** Nothing may be added to `value` afterwards. */
  message(field: number, value: ProtoWriter): this {
    return this.#delimited(field, value, value.#length);
  }

  #delimited(field: number, value: Uint8Array | ProtoWriter, length: number): this {
    this.#varint((field << 3) | DELIMITED);
    this.#varint(length);
    this.#parts.push(value);
    this.#length += length;
    return this;
  }

  finish(): Uint8Array {
    const bytes = Buffer.allocUnsafe(this.#length);
    this.#copyTo(bytes, 0);
    return bytes;
  }

  /** Returns where it ends. */
  #copyTo(target: Uint8Array, from: number): number {
    let at = from;
    for (const part of this.#parts) {
      if (typeof part === "number") target[at++] = part;
      else if (part instanceof ProtoWriter) at = part.#copyTo(target, at);
      else {
        target.set(part, at);
        at += part.length;
      }
    }
    return at;
  }
}

/** The fields of one message by number. */
export class ProtoFields {
  readonly #fields = new Map<number, (bigint | Uint8Array)[]>();

  /** Byte strings share the memory of `message`. @throws RangeError when it ends in a field */
  constructor(message: Uint8Array) {
    let at = 0;
    const varint = (): bigint => {
      let value = 0n;
      for (let shift = 0n; ; shift += 7n) {
        const byte = message[at++];
        if (byte === undefined || shift > 63n) throw new RangeError("a message of etcd ends in a number");
        value |= BigInt(byte & 0x7f) << shift;
        if (byte < 0x80) return value;
      }
    };
    /** A tag or a length: as a rule one byte. */
    const small = (): number => ((message[at] ?? 0x80) < 0x80 ? (message[at++] as number) : Number(varint()));
    const take = (length: number): Uint8Array => {
      if (at + length > message.length) throw new RangeError("a message of etcd ends in a field");
      at += length;
      return message.subarray(at - length, at);
    };
    while (at < message.length) {
      const tag = small();
      const kind = tag & 7;
      let value: bigint | Uint8Array;
      if (kind === VARINT) value = varint();
      else if (kind === DELIMITED) value = take(small());
      else if (kind === FIXED64) value = take(8);
      else if (kind === FIXED32) value = take(4);
      else throw new RangeError(`a message of etcd has a field of kind ${kind}`);
      const values = this.#fields.get(tag >>> 3);
      if (values === undefined) this.#fields.set(tag >>> 3, [value]);
      else values.push(value);
    }
  }

  bigint(field: number): bigint {
    const value = this.#fields.get(field)?.at(-1);
    return typeof value === "bigint" ? value : 0n;
  }
  number(field: number): number {
    return Number(this.bigint(field));
  }
  bytes(field: number): Uint8Array {
    const value = this.#fields.get(field)?.at(-1);
    return value instanceof Uint8Array ? value : new Uint8Array(0);
  }
  text(field: number): string {
    return Buffer.from(this.bytes(field)).toString();
  }
  message(field: number): ProtoFields {
    return new ProtoFields(this.bytes(field));
  }
  messages(field: number): ProtoFields[] {
    return (this.#fields.get(field) ?? []).map((value) => new ProtoFields(value as Uint8Array));
  }
  texts(field: number): string[] {
    return (this.#fields.get(field) ?? []).map((value) => Buffer.from(value as Uint8Array).toString());
  }
}
