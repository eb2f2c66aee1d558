/** DIR/stores.json: how the stores of placed tenants are reached. It may change, and never decides where chunks are: record.ts does. */

import { existsSync } from "node:fs";
import { z } from "zod";
import { readChecked } from "#common/config/checked-file.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { messageOf } from "#common/message-of.ts";
import { changeFile } from "#node/datadir/change-file.ts";
import { accessSchema, type StoredAccess } from "../place-file.ts";

const fileSchema = z.record(z.string(), accessSchema);

/** Reads how each store is reached, by tenant. @throws Error, one line: corrupt */
export function readAccess(path: string): Map<string, StoredAccess> {
  if (!existsSync(path)) return new Map();
  try {
    return new Map(Object.entries(parseJson(readChecked(path), fileSchema)));
  } catch (error) {
    throw new Error(
      `${path}: ${messageOf(error)}; correct it, or remove it and run kiseki tenant place again for each tenant that was placed`,
      { cause: error },
    );
  }
}

/** @throws Error, one line */
export async function writeAccess(path: string, tenant: string, access: StoredAccess): Promise<void> {
  await changeFile(path, () => `${JSON.stringify(Object.fromEntries(readAccess(path).set(tenant, access)), null, 2)}\n`);
}
