/** Codecs for the administration of grants. */

import type { RequestOf, ResponseOf } from "../../messages.ts";
import {
  GRANTED_NAMESPACES_MAX,
  GRANTS_LISTED_MAX,
  GRANTS_PAGE_MAX,
  type GrantRecord,
  REVOKED_AT_ONCE_MAX,
  SERIAL_PATTERN,
} from "../../model/grants.ts";
import { bad, count, each, flag, items, namespace, text, tuple } from "../fields.ts";

/** Of a label, a snapshot's name or a serial number. */
const TEXT_MAX_LENGTH = 128;

function serial(value: unknown): string {
  if (typeof value !== "string" || !SERIAL_PATTERN.test(value)) throw bad("serial", value, "a serial number in hexadecimal");
  return value;
}

function encodeGrant(grant: GrantRecord): unknown[] {
  return [
    serial(grant.serial),
    text(grant.label, TEXT_MAX_LENGTH, "label"),
    count(grant.createdMs, "created"),
    count(grant.expiresMs, "expires"),
    each(items(grant.namespaces, GRANTED_NAMESPACES_MAX, "namespaces"), ({ name, isWritable, snapshot }) => [
      namespace(name),
      flag(isWritable, "isWritable"),
      text(snapshot, TEXT_MAX_LENGTH, "snapshot"),
    ]),
  ];
}

function decodeGrant(value: unknown): GrantRecord {
  const f = tuple(value, 5, "grant");
  return {
    serial: serial(f[0]),
    label: text(f[1], TEXT_MAX_LENGTH, "label"),
    createdMs: count(f[2], "created"),
    expiresMs: count(f[3], "expires"),
    namespaces: each(items(f[4], GRANTED_NAMESPACES_MAX, "namespaces"), (one) => {
      const [name, isWritable, snapshot] = tuple(one, 3, "granted namespace");
      return { name: namespace(name), isWritable: flag(isWritable, "isWritable"), snapshot: text(snapshot, TEXT_MAX_LENGTH, "snapshot") };
    }),
  };
}

const EMPTY_RESPONSE = {
  encodeResponse: (): unknown[] => [],
  decodeResponse: (f: unknown[]): Record<string, never> => {
    tuple(f, 0, "response");
    return {};
  },
};

function listResponse(max: number) {
  return {
    encodeResponse: (a: ResponseOf<"grantList">): unknown[] => [
      each(items(a.grants, max, "grants"), (grant) => [encodeGrant(grant), flag(grant.isRevoked, "isRevoked")]),
      flag(a.more, "more"),
    ],
    decodeResponse: (f: unknown[]): ResponseOf<"grantList"> => ({
      grants: each(items(tuple(f, 2, "list of grants")[0], max, "grants"), (one) => {
        const [grant, isRevoked] = tuple(one, 2, "listed grant");
        return { ...decodeGrant(grant), isRevoked: flag(isRevoked, "isRevoked") };
      }),
      more: flag(f[1], "more"),
    }),
  };
}

export const grantCodecs = {
  grantRecord: {
    encodeRequest: (r: RequestOf<"grantRecord">): unknown[] => encodeGrant(r.grant),
    decodeRequest: (f: unknown[]): RequestOf<"grantRecord"> => ({ grant: decodeGrant(f) }),
    ...EMPTY_RESPONSE,
  },
  grantList: {
    encodeRequest: (r: RequestOf<"grantList">): unknown[] => [text(r.after, TEXT_MAX_LENGTH, "after")],
    decodeRequest: (f: unknown[]): RequestOf<"grantList"> => ({ after: text(tuple(f, 1, "grantList")[0], TEXT_MAX_LENGTH, "after") }),
    ...listResponse(GRANTS_LISTED_MAX),
  },
  grantPage: {
    encodeRequest: (r: RequestOf<"grantPage">): unknown[] => [
      text(r.after, TEXT_MAX_LENGTH, "after"),
      text(r.label, TEXT_MAX_LENGTH, "label"),
    ],
    decodeRequest: (f: unknown[]): RequestOf<"grantPage"> => ({
      after: text(tuple(f, 2, "grantPage")[0], TEXT_MAX_LENGTH, "after"),
      label: text(f[1], TEXT_MAX_LENGTH, "label"),
    }),
    ...listResponse(GRANTS_PAGE_MAX),
  },
  certificateRevoke: {
    encodeRequest: (r: RequestOf<"certificateRevoke">): unknown[] => [
      each(items(r.serials, REVOKED_AT_ONCE_MAX, "serials"), serial),
      flag(r.force, "force"),
      flag(r.all, "all"),
    ],
    decodeRequest: (f: unknown[]): RequestOf<"certificateRevoke"> => ({
      serials: each(items(tuple(f, 3, "certificateRevoke")[0], REVOKED_AT_ONCE_MAX, "serials"), serial),
      force: flag(f[1], "force"),
      all: flag(f[2], "all"),
    }),
    ...EMPTY_RESPONSE,
  },
};
