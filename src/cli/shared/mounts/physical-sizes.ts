/** Asks a mount for the space that files take at the nodes, many in one request. */
import { type PhysicalSize, physicalSizeSchema } from "#client/control/user-commands.ts";
import { batchesOf } from "#common/async/batches.ts";
import { CommandChannel } from "./command-channel.ts";
import { reportEntry, type TreeEntry } from "./tree-entries.ts";

/** Entries that are held in memory, and share a descriptor of their directory. */
const ENTRIES_AT_ONCE = 1_024;
/** The paths of one request, as JSON. One more name, even of control characters, still fits a frame. */
const PATHS_TARGET_BYTES = 12_000;

export type MeasuredEntry = TreeEntry & Partial<Exclude<PhysicalSize, { code: string }>>;

/** Adds the sizes to the entries of one directory that have content. @throws CommandError */
export function* withPhysicalSizes(entries: Iterable<TreeEntry>): Generator<MeasuredEntry> {
  for (const batch of batchesOf(entries, ENTRIES_AT_ONCE)) {
    const sizes = sizesOf(batch.filter(({ stat }) => stat.isFile() && stat.blocks > 0));
    for (const entry of batch) {
      const size = sizes.get(entry);
      if (size !== undefined && "code" in size) reportEntry(entry.path, size.code);
      else yield { ...entry, ...size };
    }
  }
}

function sizesOf(files: readonly TreeEntry[]): Map<TreeEntry, PhysicalSize | undefined> {
  if (files[0] === undefined) return new Map();
  using channel = new CommandChannel(files[0]);
  const requests = [...requestsOf(files.map((file) => channel.relative(file)))];
  const sizes = requests.flatMap((paths) => channel.send({ command: "physical-sizes", paths }, physicalSizeSchema.array()));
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
