/**
 * Adopts the datasets that an earlier process staged in a pool: opens the manifests, and verifies the data in the background. A corrupt
 * chunk loses its place; its file stays staged, and that data comes from the node. In a borrowed pool no dataset is deleted, because its
 * owner still uses it.
 */

import { withTimeout } from "#common/async/timeout.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { printable } from "#common/process/printable.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import { type Dataset, newDataset } from "./dataset.ts";
import type { ManifestFiles, Namespaces } from "./datasets.ts";
import type { ServedDatasets } from "./serve/served-datasets.ts";
import type { StagingOptions } from "./staging-options.ts";

/** How long a mount's start waits for verification. Until an image is verified, its file is read without passthrough. */
const VERIFY_WAIT_MS = 3_000;

export async function adoptDatasets(options: StagingOptions, files: ManifestFiles, served: ServedDatasets): Promise<Dataset[]> {
  const { pool, disk, log, areImagesVerified = false } = options;
  const datasets: Dataset[] = [];
  for (const id of files.ids()) {
    try {
      const unfinished = await files.recover(id);
      if (files.has(id)) {
        const manifest = served.open(files.pathOf(id));
        datasets.push({ ...newDataset(id, manifest.name, manifest.totals), manifest });
      } else if (unfinished !== null) datasets.push(newDataset(id, unfinished.name, unfinished.totals));
    } catch (error) {
      if (!pool.isOwn) {
        for (const { manifest } of datasets) manifest?.close();
        throw error;
      }
      log.warn({ id, err: error }, "a staged dataset's manifest can't be read; run kiseki stage again");
      warnAtStartup(
        `a dataset staged in this pool was dropped: its manifest is corrupt or from an incompatible release; run kiseki stage again`,
      );
      disk.onFault("crc", `${files.pathOf(id)}: can't be read`);
      await files.destroy(id);
    }
  }
  warnOfOtherTree(datasets, options.namespaces);
  served.addAdopted(datasets, areImagesVerified);
  return datasets;
}

/** A snapshot's address is a namespace of its own, so such a dataset is never served. It only takes space. */
function warnOfOtherTree(datasets: readonly Dataset[], namespaces: Namespaces): void {
  for (const { name } of datasets) {
    const shown = namespaces === "all" ? undefined : namespaces.find((ns) => namespaceOf(ns) === namespaceOf(name.namespace));
    if (shown === undefined || shown === name.namespace) continue;
    const from = name.namespace === namespaceOf(shown) ? "the live tree" : shown === namespaceOf(shown) ? "a snapshot" : "another snapshot";
    warnAtStartup(
      `dataset ${printable(name.path)} was staged from ${from}, and is not used; give stage and mount the same snapshot option`,
    );
  }
}

/** Waits a short time for the verification, and warns of what it has found by then. */
export async function warnOfCorrupt(datasets: readonly Dataset[]): Promise<void> {
  await withTimeout(Promise.all(datasets.map(({ verified }) => verified)), VERIFY_WAIT_MS);
  for (const { name, manifest } of datasets)
    if (manifest?.isIntact === false)
      warnAtStartup(`staged dataset ${printable(name.path)} is incomplete, and the rest is read from the node; run kiseki stage again`);
}
