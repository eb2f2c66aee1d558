/** The arguments of `kiseki ls` and `kiseki cat`. They read a path through its mount, with the user's permissions and no credentials. */
import { type GivenLocation, isLocation, parseGivenLocation } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { usageError } from "#common/process/failure.ts";
import { withLocationsToRead } from "../connect/with-locations.ts";
import { locate } from "../mounts/mounted-path.ts";
import type { NodeOptions } from "../options/node-options.ts";
import { reportEntryFailure } from "../output/entry-failure.ts";
import { withOutput } from "../output/stream-output.ts";
import { PLACE_HELP } from "./syntax.ts";

export interface Printer {
  printPath(path: string): Promise<void>;
  printLocation(namespaces: OpenNamespaces, location: GivenLocation): Promise<void>;
}

function parse(text: string): string | GivenLocation {
  if (isLocation(text)) return parseGivenLocation(text);
  if (text === "" || locate(text) === null) throw usageError(`${text}: expected ${PLACE_HELP}`);
  return text;
}

/** An argument that fails is reported, and the others are still printed. @throws as withLocations */
export async function printEach(texts: readonly string[], options: NodeOptions, printer: Printer): Promise<void> {
  const given = texts.map(parse);
  const locations = given.filter((one) => typeof one !== "string");
  const printAll = async (namespaces?: OpenNamespaces): Promise<void> => {
    for (const one of given) {
      const printing = typeof one === "string" ? printer.printPath(one) : namespaces && printer.printLocation(namespaces, one);
      await printing?.catch((error: unknown) => reportEntryFailure(one, error));
    }
  };
  await withOutput(() => (locations.length === 0 ? printAll() : withLocationsToRead(options, locations, printAll)));
}
