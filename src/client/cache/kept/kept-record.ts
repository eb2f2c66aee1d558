/**
 * A kept pool: one dataset of one snapshot, encrypted, which outlives the mounts that read it. Its data never changes.
 *
 *     kept.json    the record below
 *     pool.key     its key, which only a node's client can unwrap: stored-key.ts
 *     staging/     its manifest          files/    its packs
 *     reserved     its size: space.ts
 *     use.lock    lent.lock    jobs/     its users: kept-users.ts
 *     ttl.*        how long it stays unused: kept-ttl.ts
 *     corrupt      exists once its owner has found it corrupt
 *
 * A release ignores the pools of a format that it does not know, but evicts and deletes them. So every format has the record's `format`,
 * `cluster`, `tenant` and `namespace`, and the files of its size and users.
 */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { codeOf } from "#common/code-of.ts";

/** Raise it with any change that an earlier release cannot read, also of the manifest or the packs. */
export const KEPT_FORMAT = 1;
export const RECORD_FILE = "kept.json";

/** The snapshot that a pool was staged from. */
const originSchema = z.object({
  cluster: z.string(),
  /** A hash of the CA that vouched for the nodes. A job brings its own credentials, in which the other names could be forged. */
  authority: z.string(),
  tenant: z.string(),
  /** The namespace's original name. */
  namespace: z.string(),
  snapshot: z.object({ name: z.string(), id: z.number(), createdMs: z.number() }),
});
export type Origin = z.infer<typeof originSchema>;

const headSchema = originSchema.pick({ cluster: true, tenant: true, namespace: true }).extend({ format: z.number() });
export type RecordHead = z.infer<typeof headSchema>;

/** A file of the dataset, with its path in the pool. `crc` covers the files whose blocks have no sums in the manifest. */
const partSchema = z.object({ name: z.string(), bytes: z.number(), mtimeMs: z.number(), crc: z.number().optional() });
export type Part = z.infer<typeof partSchema>;

const recordSchema = originSchema.extend({
  format: z.literal(KEPT_FORMAT),
  /** The boot in which staging began. An unfinished pool is not synced, so only that boot can resume it. */
  boot: z.string(),
  /** Absent until staging is complete. */
  content: z.object({ files: z.number(), bytes: z.number(), parts: z.array(partSchema) }).optional(),
});
export type KeptRecord = z.infer<typeof recordSchema>;

/** `record` is null for another format. Both are null if the file is missing or corrupt. @throws other system errors */
export async function readRecord(poolPath: string): Promise<{ head: RecordHead | null; record: KeptRecord | null }> {
  try {
    const stored: unknown = JSON.parse(await readFile(join(poolPath, RECORD_FILE), "utf8"));
    const head = headSchema.parse(stored);
    return { head, record: head.format === KEPT_FORMAT ? recordSchema.parse(stored) : null };
  } catch (error) {
    if (error instanceof SyntaxError || error instanceof z.ZodError || codeOf(error) === "ENOENT") return { head: null, record: null };
    throw error;
  }
}

export function isFrom(record: KeptRecord, origin: Origin): boolean {
  return Bun.deepEquals(originSchema.parse(record), origin);
}

/** Whether the pool is from any snapshot of the origin's namespace. */
export function isOfNamespace(record: KeptRecord, origin: Origin): boolean {
  return isFrom(record, { ...origin, snapshot: record.snapshot });
}

export function currentBoot(): Promise<string> {
  return readFile("/proc/sys/kernel/random/boot_id", "utf8").then((text) => text.trim());
}
