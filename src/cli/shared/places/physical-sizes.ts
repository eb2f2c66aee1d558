/** Asks for the space that files take at the nodes, many in one request. */
import { type PhysicalSize, physicalSizeSchema } from "#client/control/user-commands.ts";
import { pushAll } from "#common/arrays.ts";
import type { Place, TreeEntry } from "./place.ts";
import { reportEntry } from "./tree-entries.ts";

/** The paths of one request, as JSON. One more name, even of control characters, still fits a frame. */
const PATHS_TARGET_BYTES = 12_000;

export type MeasuredEntry = TreeEntry & Partial<Exclude<PhysicalSize, { code: string }>>;

/** Adds the sizes to the entries of one directory that have content. @throws CommandError */
export async function withPhysicalSizes(place: Place, entries: readonly TreeEntry[]): Promise<MeasuredEntry[]> {
  const files = entries.filter(({ stat }) => stat.isFile() && stat.blocks > 0);
  const sizes = await sizesOf(place, files);
  return entries.flatMap((entry) => {
    const size = sizes.get(entry);
    if (size === undefined || !("code" in size)) return { ...entry, ...size };
    reportEntry(entry.path, size.code);
    return [];
  });
}

async function sizesOf(place: Place, files: readonly TreeEntry[]): Promise<Map<TreeEntry, PhysicalSize | undefined>> {
  if (files[0] === undefined) return new Map();
  using channel = place.channelTo(files[0]);
  const sizes: PhysicalSize[] = [];
  for (const paths of requestsOf(files.map((file) => channel.relative(file))))
    pushAll(sizes, await channel.send({ command: "physical-sizes", paths }, physicalSizeSchema.array()));
  return new Map(files.map((file, i) => [file, sizes[i]]));
}

function* requestsOf(paths: readonly string[]): Generator<string[]> {
  let [from, bytes] = [0, 0];
  for (const [i, path] of paths.entries()) {
    bytes += Buffer.byteLength(JSON.stringify(path)) + 1;
    if (bytes < PATHS_TARGET_BYTES && i + 1 < paths.length) continue;
    yield paths.slice(from, i + 1);
    [from, bytes] = [i + 1, 0];
  }
}
