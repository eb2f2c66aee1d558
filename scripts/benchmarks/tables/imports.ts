/** Imports a local tree with kiseki sync, and with cp -a through a mount: the figures of docs/internals/COSTS.md. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { tempDirectory } from "#test/support/harness.ts";
import { settle } from "../harness/machine.ts";
import { rowsOf, type Scenario, type Table, wholeTurns } from "../harness/scenario.ts";
import { onDataset, shell } from "../harness/workload.ts";
import { kisekiOnS3, kisekiSubject } from "../subjects/kiseki.ts";

const STORE_LATENCY_MS = 20;
const ROUNDS = 3;

/** The source is in the page cache. The time includes the start of the command, and ends when the copy is durable. */
function importOf(row: string, unit: "files/s" | "MiB/s", count: number, fileBytes: number): Scenario {
  return {
    rows: rowsOf(unit, row),
    ...wholeTurns(ROUNDS, async ({ filesystem, number, scaled, record }) => {
      const source = {
        path: join(tempDirectory("import-"), "tree"),
        seed: number,
        files: scaled(count),
        fileBytes,
        filesPerDirectory: 100,
      };
      await onDataset("create", source);
      await settle();
      const name = `import-${number}`;
      const seconds = await (filesystem.importTree?.(source.path, name) ??
        shell('cp -a "$1" "$2/$3"; sync -d "$2"', source.path, filesystem.path, name));
      record(row, (unit === "files/s" ? source.files : (source.files * fileBytes) / MIB) / seconds);
      // Verifies the copy. A new mount starts the next round with the empty caches that kiseki sync has.
      await onDataset("read", { ...source, path: join(filesystem.path, name) });
      await filesystem.remount();
      await shell('rm -r "$1"', source.path);
    }),
  };
}

export const IMPORTS: Table = {
  name: "imports",
  subjects: [kisekiSubject("cp -a"), kisekiSubject("kiseki sync", { syncs: true })],
  hasVariantFigures: true,
  scenarios: [
    importOf("import-4k", "files/s", 20_000, 4_096),
    importOf("import-110k", "files/s", 4_000, 110_000),
    importOf("import-large", "MiB/s", 4, 128 * MIB),
  ],
};

export const S3_IMPORTS: Table = {
  name: "s3-imports",
  subjects: [kisekiOnS3("cp -a", STORE_LATENCY_MS), kisekiOnS3("kiseki sync", STORE_LATENCY_MS, { syncs: true })],
  hasVariantFigures: true,
  scenarios: [importOf("s3-import-110k", "files/s", 2_000, 110_000)],
};
