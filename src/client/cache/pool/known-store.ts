/**
 * The last seen state of the node's store, in the pool's `store.json`. A mount that adopts the pool uses it to detect a rollback or a
 * different store.
 */
import { join } from "node:path";
import { z } from "zod";
import { readJsonOrNull } from "#common/or-default.ts";
import { saveLatest } from "./save-latest.ts";

const STORE_FILE = "store.json";

const hexId = z.string().regex(/^[0-9a-f]{32}$/);
export const knownStoreSchema = z.object({
  instance: hexId,
  startId: hexId,
  start: z.int().nonnegative(),
  durable: z.record(z.string(), z.int().positive()),
  ids: z.record(z.string(), z.string().regex(/^[0-9a-f]{16}$/)),
});

/** Byte strings in hexadecimal; by namespace, the newest delta that is known to be durable, and the id. */
export type KnownStoreFile = z.infer<typeof knownStoreSchema>;

/** Replaces the file atomically. @throws the system's error */
export function storeKnownStore(poolPath: string, known: KnownStoreFile): Promise<void> {
  return saveLatest(join(poolPath, STORE_FILE), JSON.stringify(known));
}

/** The saved state of the store, or null if the file is missing or invalid. */
export function readKnownStore(poolPath: string): KnownStoreFile | null {
  return readJsonOrNull(join(poolPath, STORE_FILE), knownStoreSchema);
}
