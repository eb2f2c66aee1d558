/** The trash of a kiseki:// location. */
import { traceLinks } from "#client/sync/follow-links.ts";
import { formatLocation, type GivenLocation, parseGivenLocation } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { usageError } from "#common/process/failure.ts";
import { withLocations } from "../shared/connect/with-locations.ts";
import { reportEntryFailure } from "../shared/output/entry-failure.ts";
import { requireRoot } from "../shared/places/at-location.ts";
import { LocationChannel } from "../shared/places/location-channel.ts";
import type { Subject } from "../shared/places/place.ts";
import type { TrashAccess, TrashTarget } from "./options.ts";

/** @throws as withLocations */
export async function withTrashAt(text: string, access: TrashAccess, work: (target: TrashTarget) => Promise<void>): Promise<void> {
  const [top, to] = [parseGivenLocation(text), parseGivenLocation(access.to ?? text)];
  if (to.namespace !== top.namespace)
    throw usageError(`--to ${access.to}: not in namespace ${top.namespace}; restore it there, then copy it with kiseki sync`);
  const use = async (namespaces: OpenNamespaces): Promise<void> => {
    const resolve = async (given: GivenLocation): Promise<Subject> => {
      const { location } = await traceLinks(namespaces, given, false);
      if (access.writes) namespaces.requireWritable(location);
      return { path: formatLocation(location) };
    };
    try {
      await requireRoot(namespaces, top);
      await work({ channel: new LocationChannel(namespaces, top), top: await resolve(top), to: await resolve(to) });
    } catch (error) {
      reportEntryFailure(top, error);
    }
  };
  await withLocations(access, [top], use, { stop: new AbortController().signal, readOnly: !access.writes });
}
