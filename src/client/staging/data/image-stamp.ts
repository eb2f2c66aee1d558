/**
 * The kernel reads an image without checksums, and verifying it at each open would cost more than passthrough saves. So a manifest records
 * the image's stamp once its content is verified, and an open compares that. Writing, truncating or replacing a file changes its stamp,
 * because no system call sets the change time. A disk that corrupts data silently does not.
 */
import { type BigIntStats, lstatSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";

export function stampOf({ ino, size, ctimeNs }: BigIntStats): string {
  return `${ino} ${size} ${ctimeNs}`;
}

/** The stamp of the image at a path, or null if the file is missing, or its disk fails. */
export function stampAt(path: string): string | null {
  return orDefault(null, () => stampOf(lstatSync(path, { bigint: true })));
}
