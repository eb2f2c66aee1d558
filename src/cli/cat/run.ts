/** Implements `kiseki cat`. */
import { FileType } from "#client/fs/records/inode-record.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, parentOf, parseGivenLocation } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { MIB } from "#common/protocol/limits.ts";
import { withLocationsToRead } from "../shared/connect/with-locations.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import { reportEntryFailure } from "../shared/output/entry-failure.ts";
import { withOutput, writeOutput } from "../shared/output/stream-output.ts";

/** The largest read of a mount. The filesystem reads ahead of it. */
const READ_BYTES = MIB;

/** A file that fails is reported, and the others are still printed. */
export async function cat(texts: readonly string[], options: NodeOptions): Promise<void> {
  const locations = texts.map(parseGivenLocation);
  const buffer = new Uint8Array(READ_BYTES);
  await withOutput(() =>
    withLocationsToRead(options, locations, async (namespaces) => {
      for (const location of locations) await print(namespaces, location, buffer).catch((error) => reportEntryFailure(location, error));
    }),
  );
}

async function print(namespaces: OpenNamespaces, given: GivenLocation, buffer: Uint8Array): Promise<void> {
  const { location, type } = await followLinks(namespaces, given, true);
  if (type !== FileType.REGULAR) {
    const why = type === FileType.DIRECTORY ? "is a directory; list it with kiseki ls, or copy it with kiseki sync" : "not a regular file";
    throw new CommandError(ExitStatus.failure, `${formatLocation(given)}: ${why}`);
  }
  using directory = await namespaces.directory(parentOf(location));
  using file = await directory.openFile(location.path.at(-1) ?? "");
  for (let offset = 0, count = buffer.length; count === buffer.length; offset += count) {
    count = await file.read(offset, buffer);
    if (count > 0) await writeOutput(buffer.subarray(0, count));
  }
}
