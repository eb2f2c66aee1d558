/** A place that a kiseki:// location names. */
import { fileInfo } from "#client/daemon/status/mount-view.ts";
import { Errno, isStale } from "#client/fs/posix/errno.ts";
import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { isGoneFromNode } from "#client/fs/shard/node-calls.ts";
import { followLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, type Location, parseGivenLocation, parseLocation } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { errnoOf, typeOf } from "#client/sync/tree.ts";
import { VfsDirectory } from "#client/sync/vfs-tree.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { withLocations } from "../connect/with-locations.ts";
import type { NodeOptions } from "../options/node-options.ts";
import { reportEntryFailure } from "../output/entry-failure.ts";
import { LocationChannel } from "./location-channel.ts";
import type { Place, PlaceAccess, TreeEntry } from "./place.ts";

type Visit = (text: string, use: (place: Place) => Promise<void>) => Promise<void>;

/** All `texts` share one client. `visit` reports a location that fails. @throws as withLocations */
export async function withLocationPlaces(
  texts: readonly string[],
  options: Partial<NodeOptions>,
  access: PlaceAccess,
  work: (visit: Visit) => Promise<void>,
): Promise<void> {
  const visitAll = (namespaces: OpenNamespaces): Promise<void> =>
    work(async (text, use) => {
      const given = parseGivenLocation(text);
      try {
        await use(await placeAt(namespaces, given, access));
      } catch (error) {
        reportEntryFailure(given, error);
      }
    });
  await withLocations(options, texts.map(parseLocation), visitAll, {
    stop: new AbortController().signal,
    readOnly: access.writes !== true,
  });
}

async function placeAt(namespaces: OpenNamespaces, given: GivenLocation, { follow = false, writes = false }: PlaceAccess): Promise<Place> {
  await requireRoot(namespaces, given);
  const { location } = await followLinks(namespaces, given, follow);
  if (writes) namespaces.requireWritable(location);
  const { opened } = namespaces;
  const top = entryOf(location, await namespaces.resolve(location));
  return {
    top,
    isMounted: false,
    pagesOf: ({ path, stat }) => pagesOf(namespaces, parseLocation(path), stat.ino),
    channelTo: () => new LocationChannel(namespaces, location),
    info: () => fileInfo(opened, opened.filesystem.shownIno(top.stat.ino)),
  };
}

/** @throws CommandError */
export async function requireRoot(namespaces: OpenNamespaces, location: Location): Promise<void> {
  if (await namespaces.hasRoot(location)) return;
  throw new CommandError(
    ExitStatus.failure,
    `${formatLocation(location)}: the namespace has no root directory yet; mount it, or fill it with kiseki sync`,
  );
}

function entryOf(location: Location, attr: Attr): TreeEntry {
  const { ino, nlink, uid, gid, size, blocks } = attr;
  const type = typeOf(attr);
  const kind = { isFile: () => type === FileType.REGULAR, isDirectory: () => type === FileType.DIRECTORY };
  return { path: formatLocation(location), stat: { ino, nlink, uid, gid, size: Number(size), blocks, ...kind } };
}

async function* pagesOf(namespaces: OpenNamespaces, location: Location, ino: number): AsyncGenerator<TreeEntry[]> {
  const lookUp = async (name: Name): Promise<TreeEntry[]> => {
    const below = { ...location, path: [...location.path, name] };
    try {
      const attr = await namespaces.opened.filesystem.lookup(ino, name);
      return attr === null ? [] : [entryOf(below, attr)];
    } catch (error) {
      reportUnlessDeleted(below, error);
      return [];
    }
  };
  try {
    const { tree } = await namespaces.directory({ ...location, path: [] });
    using directory = new VfsDirectory(tree, ino);
    for await (const page of directory.list()) yield (await Promise.all(page.map(({ name }) => lookUp(name)))).flat();
  } catch (error) {
    reportUnlessDeleted(location, error);
  }
}

function reportUnlessDeleted(location: Location, error: unknown): void {
  const isDeleted = errnoOf(error) === Errno.ENOENT || (isStale(error) && !isGoneFromNode(error));
  if (!isDeleted) reportEntryFailure(location, error);
}
