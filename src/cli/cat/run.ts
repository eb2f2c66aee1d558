/** Implements `kiseki cat`. */

import { open, stat } from "node:fs/promises";
import { OpenFlag, UNCOUNTED_READ } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, parentOf } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { typeOf } from "#client/sync/tree.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { pathBytes } from "#common/protocol/codec/path-text.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { writeOutput } from "../shared/output/stream-output.ts";
import { printEach } from "../shared/places/read-arguments.ts";

/** The largest read of a mount. The filesystem reads ahead of it. */
const READ_BYTES = MIB;

/** A file that fails is reported, and the others are still printed. */
export async function cat(texts: readonly string[], options: NodeOptions): Promise<void> {
  const buffer = new Uint8Array(READ_BYTES);
  await printEach(texts, options, {
    printPath: (path) => printPath(path, buffer),
    printLocation: (namespaces, location) => printLocation(namespaces, location, buffer),
  });
}

function requireRegular(shown: string, type: number): void {
  if (type === FileType.REGULAR) return;
  const why = type === FileType.DIRECTORY ? "is a directory; list it with kiseki ls, or copy it with kiseki sync" : "not a regular file";
  throw new CommandError(ExitStatus.failure, `${shown}: ${why}`);
}

async function printPath(path: string, buffer: Uint8Array): Promise<void> {
  requireRegular(path, typeOf(await stat(pathBytes(path))));
  await using file = await open(pathBytes(path), OpenFlag.O_RDONLY | UNCOUNTED_READ);
  for (;;) {
    const { bytesRead } = await file.read(buffer, 0, buffer.length, null);
    if (bytesRead === 0) return;
    await writeOutput(buffer.subarray(0, bytesRead));
  }
}

async function printLocation(namespaces: OpenNamespaces, given: GivenLocation, buffer: Uint8Array): Promise<void> {
  const { location, type } = await followLinks(namespaces, given, true);
  requireRegular(formatLocation(given), type);
  using directory = await namespaces.directory(parentOf(location));
  using file = await directory.openFile(location.path.at(-1) ?? "");
  for (let offset = 0, count = buffer.length; count === buffer.length; offset += count) {
    count = await file.read(offset, buffer);
    if (count > 0) await writeOutput(buffer.subarray(0, count));
  }
}
