/**
 * Authenticates the table of namespace renames. A namespace's keys always derive from its original name (namespace-keys.ts), so a node that
 * could change the table could present one namespace as another.
 */
import { timingSafeEqual } from "node:crypto";
import type { RenamedNamespaces } from "#common/protocol/messages.ts";
import { FIRST_EPOCH, KeyLabel } from "./epoch-keys.ts";
import { HmacSha256 } from "./hmac.ts";
import { IntegrityError } from "./integrity-error.ts";
import type { KeyRing } from "./key-ring.ts";

/** HMAC-SHA256 of the whole table under the first epoch, so that entries of different versions cannot be mixed. */
function macOf(keys: KeyRing, { version, names }: Pick<RenamedNamespaces, "version" | "names">): Uint8Array {
  const label = new TextEncoder().encode(KeyLabel.renamedNamespaces);
  const mac = new HmacSha256(keys.epoch(FIRST_EPOCH).derive(label));
  // Names contain no newline or space.
  const text = [String(version), ...names.map(({ ns, name }) => `${ns} ${name}`)].join("\n");
  return mac.digestShared(new TextEncoder().encode(text)).slice();
}

export function sealNames(keys: KeyRing, version: number, names: RenamedNamespaces["names"]): RenamedNamespaces {
  return { version, names, mac: macOf(keys, { version, names }) };
}

/** @throws IntegrityError unless a client of this tenant created the table */
export function requireSealed(keys: KeyRing, renamed: RenamedNamespaces): void {
  if (timingSafeEqual(macOf(keys, renamed), renamed.mac)) return;
  throw new IntegrityError("the names of renamed namespaces were altered on the storage node");
}
