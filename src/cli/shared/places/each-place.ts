import { failureOf } from "#client/assembly/error-messages.ts";
import { reportFailure } from "#common/process/failure.ts";
import type { NodeOptions } from "../options/node-options.ts";
import { placeInMount } from "./in-mount.ts";
import type { Place, PlaceAccess } from "./place.ts";
import { namesLocation } from "./syntax.ts";

/** Visits paths and locations in their order. One that fails is reported, and the others are still visited. @throws as withLocations */
export async function forEachPlace(
  texts: readonly string[],
  options: Partial<NodeOptions>,
  access: PlaceAccess,
  use: (place: Place) => Promise<void>,
): Promise<void> {
  const visitPath = async (text: string): Promise<void> => {
    try {
      await use(placeInMount(text, access));
    } catch (error) {
      process.exitCode = reportFailure(failureOf(error));
    }
  };
  const locations = new Set(texts.filter(namesLocation));
  if (locations.size === 0) {
    for (const text of texts) await visitPath(text);
    return;
  }
  // Loaded late: it brings the whole client.
  const { withLocationPlaces } = await import("./at-location.ts");
  await withLocationPlaces([...locations], options, access, async (visitLocation) => {
    for (const text of texts) await (locations.has(text) ? visitLocation(text, use) : visitPath(text));
  });
}
