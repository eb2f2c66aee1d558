/** All workloads, and what each needs from the run. */
import { archive } from "./archive.ts";
import { checkpoint } from "./checkpoint.ts";
import { counter } from "./counter.ts";
import { grants } from "./grants.ts";
import { largeDelete } from "./large-delete.ts";
import { lateCommit } from "./late-commit.ts";
import { log } from "./log.ts";
import { order } from "./order.ts";
import { privateFiles } from "./private-files.ts";
import { publish } from "./publish.ts";
import { quota } from "./quota.ts";
import { ranks } from "./ranks.ts";
import { spool } from "./spool.ts";
import { staging } from "./staging.ts";
import { trash } from "./trash.ts";
import { trees } from "./trees.ts";
import type { Setting, Workload } from "./workload.ts";

export interface Kind {
  readonly create: (setting: Setting) => Workload;
  /** A namespace that no other workload uses. */
  readonly namespace?: string;
  /** For every mount of the run. */
  readonly mountOptions?: Readonly<Record<string, string>>;
  /** Most of its value is in snapshots, so the operator usually takes some. */
  readonly wantsSnapshots?: boolean;
  /** It runs alone, on many mounts behind a slow network, and its applications hardly pause. */
  readonly isCrowded?: boolean;
}

export const WORKLOADS: Readonly<Record<string, Kind>> = {
  log: { create: log },
  checkpoint: { create: checkpoint },
  order: { create: order },
  ranks: { create: ranks, isCrowded: true },
  spool: { create: spool },
  publish: { create: publish },
  counter: { create: counter },
  private: { create: privateFiles },
  trees: { create: trees },
  archive: { create: archive, wantsSnapshots: true },
  "large-delete": { create: largeDelete, wantsSnapshots: true },
  "late-commit": { create: lateCommit },
  quota: { create: quota, namespace: "limited" },
  grants: { create: grants, namespace: "dataset" },
  trash: { create: trash, mountOptions: { trash_days: "30" } },
  staging: { create: staging, mountOptions: { cache_l2_max: "64M", cache_mode: "organic" } },
};
