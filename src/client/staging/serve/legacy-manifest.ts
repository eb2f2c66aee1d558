/**
 * Makes a manifest of release 0.1.0 usable without changing its file, which the old process still reads during a live upgrade. It has no
 * places: each image has a checksum file, and the chunks of other files are pinned in L2. Such a dataset has at most 100,000 files, so its
 * places are built in memory.
 */
import { readFileSync } from "node:fs";
import type { StagingDisk } from "#client/cache/disk/staging-disk.ts";
import { blockCount } from "#client/crypto/chunk-seal.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Canonical } from "../canonical/canonical.ts";
import { LEGACY_CRC_SUFFIX, type PoolFiles } from "../data/pool-files.ts";
import { CRC_BYTES } from "../manifest/chunk-places.ts";
import { chunksOf } from "../manifest/layout.ts";
import { DataKind, type InodeRow, type Manifest, StageState } from "../manifest/manifest.ts";

/** @throws ManifestError, IntegrityError */
export function loadLegacy(manifest: Manifest, canonical: Canonical, files: PoolFiles, disk: Pick<StagingDisk, "pin" | "onFault">): void {
  const loadImage = (row: InodeRow): boolean => {
    const name = { file: row.ino, version: row.imageVersion };
    const path = files.pathOf(manifest.name, name) + LEGACY_CRC_SUFFIX;
    const table = readTable(path);
    if (table === null || Bun.hash.crc32(table) !== row.tableSum) {
      disk.onFault(table === null ? "missing" : "crc", `${path}: is missing or corrupt`);
      manifest.setState(row.ino, StageState.incomplete);
      return false;
    }
    for (const { ref, start } of chunksOf(manifest, canonical, row)) {
      const at = (start / BLOCK_BYTES) * CRC_BYTES;
      const crcs = table.subarray(at, at + blockCount(ref.bytes) * CRC_BYTES);
      manifest.places.put({ ...name, offset: start, id: ref.id, bytes: ref.bytes, crcs, mark: 0 });
    }
    return true;
  };
  manifest.ancestors.fillFilter();
  for (const row of manifest.inodes()) {
    manifest.inodeFilter.add(row.ino);
    if (row.state !== StageState.staged) manifest.isIntact &&= row.state === StageState.left;
    else if (row.kind === DataKind.image && !loadImage(row)) manifest.isIntact = false;
    else if (row.kind === DataKind.packed) {
      for (const { key, ref } of chunksOf(manifest, canonical, row)) {
        manifest.pinned.set(key, ref);
        if (!disk.pin(ref)) manifest.isIntact = false;
      }
    }
  }
}

function readTable(path: string): Uint8Array | null {
  try {
    return readFileSync(path);
  } catch {
    return null;
  }
}
