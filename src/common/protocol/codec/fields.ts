/**
 * The building blocks of ../messages/. A field declares a value's type, its MessagePack form (msgpack.ts) and its limits, which are checked
 * both before a message is packed and after one is unpacked. Every check throws ProtocolError.
 */
import { pushAll } from "#common/arrays.ts";
import { ProtocolError } from "../errors.ts";

/** A value that is packed as it is: this checks it in both directions. `what` names it in an error. */
type Scalar<T> = (value: unknown, what: string) => T;

/** A value that is converted. */
export interface Codec<T> {
  encode(value: T, what: string): unknown;
  decode(input: unknown, what: string): T;
}

export type Field<T> = Scalar<T> | Codec<T>;

/** A value whose form is an array. */
export interface Tuple<T> extends Codec<T> {
  encode(value: T, what: string): unknown[];
}

interface Struct<T> extends Tuple<T> {
  /** The length of the value's array, with the optional fields. */
  readonly length: number;
}

export type TypeOf<F> = F extends Scalar<infer T> | { decode(input: unknown, what: string): infer T } ? T : never;

function codecOf<T>(field: Field<T>): Codec<T> {
  return typeof field === "function" ? { encode: field, decode: field } : field;
}

export function bad(what: string, value: unknown, expected: string): ProtocolError {
  const got =
    typeof value === "number" || typeof value === "boolean" || value === null
      ? String(value)
      : value instanceof Uint8Array
        ? `${value.length} bytes`
        : Array.isArray(value)
          ? `array of ${value.length}`
          : typeof value;
  return new ProtocolError(`${what}: ${got}, expected ${expected}`);
}

export function checkInteger(value: unknown, min: number, max: number, what: string): number {
  if (typeof value === "number" && Number.isInteger(value) && value >= min && value <= max) return value;
  throw bad(what, value, `integer from ${min} to ${max}`);
}

export function integer(min: number, max: number): Scalar<number> {
  return (value, what) => checkInteger(value, min, max, what);
}

/** Sequence numbers, delta ids, counts: 0 to 2^53 - 1. */
export function count(value: unknown, what: string): number {
  return checkInteger(value, 0, Number.MAX_SAFE_INTEGER, what);
}

/** A counter or a time before 1970: any safe integer. */
export function signed(value: unknown, what: string): number {
  return checkInteger(value, Number.MIN_SAFE_INTEGER, Number.MAX_SAFE_INTEGER, what);
}

export function flag(value: unknown, what: string): boolean {
  if (typeof value === "boolean") return value;
  throw bad(what, value, "true or false");
}

export function checkBytes(value: unknown, min: number, max: number, what: string): Uint8Array {
  if (value instanceof Uint8Array && value.length >= min && value.length <= max) return value;
  throw bad(what, value, `${min} to ${max} bytes`);
}

export function bytes(min: number, max = min): Scalar<Uint8Array> {
  return (value, what) => checkBytes(value, min, max, what);
}

export function text(maxLength: number): Scalar<string> {
  return (value, what) => {
    if (typeof value === "string" && value.length <= maxLength) return value;
    throw bad(what, value, `text of at most ${maxLength} characters`);
  };
}

export function matching(pattern: RegExp): Scalar<string> {
  return (value, what) => {
    if (typeof value === "string" && pattern.test(value)) return value;
    throw bad(what, value, `text like ${pattern}`);
  };
}

export function oneOf<const Word extends string>(words: readonly Word[]): Scalar<Word> {
  return (value, what) => {
    if (words.includes(value as Word)) return value as Word;
    throw bad(what, value, `one of ${words.join(", ")}`);
  };
}

export function nullable<T>(field: Field<T>): Codec<T | null> {
  const { encode, decode } = codecOf(field);
  return {
    encode: (value, what) => (value === null ? null : encode(value, what)),
    decode: (input, what) => (input === null ? null : decode(input, what)),
  };
}

function each<In, Out>(values: unknown, max: number, convert: (value: In, what: string) => Out, what: string): Out[] {
  if (!Array.isArray(values) || values.length > max) throw bad(what, values, `array of at most ${max}`);
  const result: Out[] = new Array(values.length);
  for (let i = 0; i < values.length; i++) result[i] = convert(values[i], what);
  return result;
}

/** A list of up to `max` values of one kind. */
export function list<T>(item: Field<T>, max: number): Codec<T[]> {
  const { encode, decode } = codecOf(item);
  return { encode: (values, what) => each(values, max, encode, what), decode: (input, what) => each(input, max, decode, what) };
}

/** An array of exactly `length` values: nothing may be missing or trail. */
export function tuple(input: unknown, length: number, what: string): unknown[] {
  if (!Array.isArray(input) || input.length !== length) throw bad(what, input, `array of ${length}`);
  return input;
}

/** In a struct, the fields of `nested` stand directly in the outer array. */
export function inline<T>(nested: Struct<T>): Codec<T> & { readonly inlineLength: number } {
  return { ...nested, inlineLength: nested.length };
}

/** A field at the end of a struct that is omitted from the array if undefined. The fields after it are then omitted too. */
export function optional<T>(field: Field<T>): Codec<T> & { readonly isOptional: true } {
  return { ...codecOf(field), isOptional: true };
}

type Shape = Record<string, Field<unknown> & { readonly inlineLength?: number; readonly isOptional?: true }>;
type OptionalKeys<S extends Shape> = { [K in keyof S]: S[K] extends { isOptional: true } ? K : never }[keyof S];
type Merged<T> = { [K in keyof T]: T[K] };
type ObjectOf<S extends Shape> = keyof S extends never
  ? Record<string, never>
  : Merged<{ [K in keyof Omit<S, OptionalKeys<S>>]: TypeOf<S[K]> } & { [K in keyof Pick<S, OptionalKeys<S>>]?: TypeOf<S[K]> }>;

/** An object, as an array of its fields in the order of `shape`. `ignoresMore`: a newer release may append fields. */
export function struct<S extends Shape>(shape: S, { ignoresMore = false } = {}): Struct<ObjectOf<S>> {
  const fields = Object.entries(shape).map(([name, field]) => {
    const { encode, decode } = codecOf(field);
    return { name, encode, decode, inlineLength: field.inlineLength ?? 0, isOptional: field.isOptional ?? false };
  });
  const lengthOf = (some: typeof fields): number => some.reduce((sum, { inlineLength }) => sum + (inlineLength || 1), 0);
  const length = lengthOf(fields);
  const requiredLength = lengthOf(fields.filter(({ isOptional }) => !isOptional));
  return {
    length,
    encode(object) {
      const values: unknown[] = [];
      for (let i = 0; i < fields.length; i++) {
        const { name, encode, inlineLength, isOptional } = fields[i] as (typeof fields)[number];
        const value = (object as Record<string, unknown>)[name];
        if (isOptional && value === undefined) break;
        if (inlineLength === 0) values.push(encode(value, name));
        else pushAll(values, encode(value, name) as unknown[]);
      }
      return values;
    },
    decode(input, what) {
      if (!Array.isArray(input) || input.length < requiredLength || (input.length > length && !ignoresMore))
        throw bad(what, input, `array of ${length}`);
      const object: Record<string, unknown> = {};
      for (let i = 0, at = 0; i < fields.length && at < input.length; i++) {
        const { name, decode, inlineLength } = fields[i] as (typeof fields)[number];
        object[name] = decode(inlineLength === 0 ? input[at] : input.slice(at, at + inlineLength), name);
        at += inlineLength || 1;
      }
      return object as ObjectOf<S>;
    },
  };
}

/** A value that travels in the form of another. */
export function mapped<T, Wire>(wire: Tuple<Wire>, fromWire: (wire: Wire) => T, toWire: (value: T) => Wire): Tuple<T> {
  return { encode: (value, what) => wire.encode(toWire(value), what), decode: (input, what) => fromWire(wire.decode(input, what)) };
}

export interface Operation<Request, Response> {
  /** One byte in the frame header. A response carries the code of its request. */
  readonly code: number;
  readonly request: Tuple<Request>;
  readonly response: Tuple<Response>;
}

type Message = Shape | Tuple<unknown>;
type MessageOf<M> = M extends Tuple<infer T> ? T : M extends Shape ? ObjectOf<M> : never;

/** The request and the response are each a tuple, or the shape of a struct. */
export function operation<Request extends Message, Response extends Message>(
  code: number,
  request: Request,
  response: Response,
): Operation<MessageOf<Request>, MessageOf<Response>> {
  const tupleOf = <M extends Message>(message: M) => ("decode" in message ? message : struct(message)) as Tuple<MessageOf<M>>;
  return { code, request: tupleOf(request), response: tupleOf(response) };
}
