/** A dataset that is fully or partly in the pool. */
import type { DatasetName, Manifest, Totals } from "./manifest/manifest.ts";

export interface Dataset {
  readonly id: string;
  readonly name: DatasetName;
  /** The manifest being served; null if there is no complete one. */
  manifest: Manifest | null;
  totals: Totals;
  /** Resolves when the verification of an adopted manifest has ended. */
  verified: Promise<void>;
}

export function newDataset(id: string, name: DatasetName, totals: Totals = { files: 0, bytes: 0 }): Dataset {
  return { id, name, manifest: null, totals, verified: Promise.resolve() };
}
