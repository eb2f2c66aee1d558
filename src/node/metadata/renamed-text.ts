/** The text form of a tenant's renamed namespaces, for a file or etcd. */
import { z } from "zod";
import { NodeError } from "#common/protocol/errors.ts";
import { NAMES_MAC_BYTES, NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import type { RenamedNamespaces } from "#common/protocol/messages.ts";

const name = z.string().regex(NAMESPACE_NAME_PATTERN);
const schema = z.strictObject({
  version: z.int().positive(),
  names: z.array(z.strictObject({ ns: name, name })),
  mac: z.hex().length(2 * NAMES_MAC_BYTES),
});

export function formatRenamed({ version, names, mac }: RenamedNamespaces): string {
  return `${JSON.stringify({ version, names, mac: mac.toHex() })}\n`;
}

/** @throws NodeError "damaged" */
export function parseRenamed(text: string): RenamedNamespaces {
  try {
    const { mac, ...renamed } = schema.parse(JSON.parse(text));
    return { ...renamed, mac: Uint8Array.fromHex(mac) };
  } catch (error) {
    throw new NodeError("damaged", "cannot parse the list of renamed namespaces", { cause: error });
  }
}
