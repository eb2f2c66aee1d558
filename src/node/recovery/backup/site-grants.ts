/**
 * The revocations and grants in the metadata backup, split into parts by the first digits of their serial numbers.
 * A part keeps its name, so that one write replaces it and none becomes garbage.
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { decodeText } from "#common/config/syntax/text-file.ts";
import { GrantRecords, grantsAmong } from "#common/pki/grant-records.ts";
import { parseRevocations, textOfLines } from "#common/pki/revocation-lines.ts";
import { appendRevoked, REVOKED_FILE, type RevokedList } from "#common/pki/revoked.ts";
import { grantName, grantText, parseGrant } from "#common/pki/stored-grant.ts";
import type { MetadataObjects, Site } from "./metadata-objects.ts";

/** Serial numbers begin with 40 to 7f, which gives 64 parts of each kind. */
const PART_DIGITS = 2;
const REVOKED_PART = "revoked-";
const GRANTS_PART = "grants-";
const PKI = "pki/";

export interface GrantSources {
  readonly revoked: RevokedList;
  readonly records: GrantRecords;
  /** Resolves when the records are complete. Until then they must not replace a backup. */
  readonly loaded: Promise<void>;
}

export class SiteGrants {
  readonly #sources: GrantSources;
  /** The result of the last write, and the state of the sources before it. */
  #written: { changes: number; parts: Site["parts"] } | null = null;

  constructor(sources: GrantSources) {
    this.#sources = sources;
  }

  /** Writes the parts that differ from `before`. @returns the digests of all parts @throws the errors of `put` */
  async write(before: Site["parts"], put: (part: string, text: string) => Promise<void>): Promise<Site["parts"]> {
    const { revoked, records } = this.#sources;
    revoked.refresh();
    const changes = revoked.changes + records.changes;
    if (this.#written?.changes === changes && Bun.deepEquals(this.#written.parts, before)) return before;
    const parts: Site["parts"] = {};
    for (const [part, text] of this.#parts()) {
      parts[part] = Bun.SHA256.hash(text, "base64");
      await (parts[part] === before[part] ? nextTurn() : put(part, text));
    }
    this.#written = { changes, parts };
    return parts;
  }

  /** The parts' lines are sorted, so that all nodes of a cluster write the same. */
  *#parts(): Generator<[part: string, text: string]> {
    const { revoked, records } = this.#sources;
    for (const [digits, entries] of Map.groupBy(revoked.lines, ([name]) => name.slice(0, PART_DIGITS)))
      yield [REVOKED_PART + digits, textOfLines(entries.map(([, line]) => line).sort())];
    let [digits, text] = ["", ""];
    for (const { tenant, record } of records.all()) {
      if (text !== "" && !record.serial.startsWith(digits)) {
        yield [GRANTS_PART + digits, text];
        text = "";
      }
      digits = record.serial.slice(0, PART_DIGITS);
      text += `${grantName(tenant, record.serial)} ${grantText(record)}`;
    }
    if (text !== "") yield [GRANTS_PART + digits, text];
  }
}

/** Releases up to 0.10.0 have stored a few revocations and grants as files of the site object. @throws Error, one line; the errors of the store and the system */
export async function restoreGrants(objects: MetadataObjects, site: Site, pki: string): Promise<void> {
  using records = new GrantRecords(pki);
  const files = site.files.filter(([path]) => path.startsWith(PKI));
  const inline = new Map(files.map(([path, content]) => [path.slice(PKI.length), Uint8Array.fromBase64(content)]));
  records.add(grantsAmong(inline));
  const revocations = [decodeText(inline.get(REVOKED_FILE) ?? new Uint8Array())];
  for (const part of Object.keys(site.parts)) {
    const text = await objects.sitePart(part);
    if (part.startsWith(REVOKED_PART)) revocations.push(text);
    else records.add(text.split("\n").flatMap((line) => parseGrant(line.slice(0, line.indexOf(" ")), line.slice(line.indexOf(" "))) ?? []));
  }
  const { lines, malformed } = parseRevocations(revocations.join("\n"));
  appendRevoked(pki, lines);
  // The node then refuses to start, as the original would have.
  if (malformed !== null) writeFileSync(join(pki, REVOKED_FILE), revocations.join("\n"), { flush: true, mode: 0o600 });
}
