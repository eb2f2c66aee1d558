/** The metadata whose chunks move: a single node's (single-site.ts) or a cluster's (cluster-site.ts). */

import type { Timeline } from "#node/datadir/timeline.ts";
import type { ReferencePage } from "#node/maintenance/reference-scan.ts";
import type { CopyJournal } from "./copy-journal.ts";
import type { RawStore, StoreAddress } from "./raw-store.ts";

export interface References {
  /** The switch will tolerate the fault of any other chunk. */
  readonly isExact: boolean;
  /** The pages of references, which can be read only once. */
  readonly pages: AsyncIterable<ReferencePage> | Iterable<ReferencePage>;
}

/** A site that was opened for the switch has no running node. */
export interface Site extends AsyncDisposable {
  readonly cluster: string;
  readonly source: StoreAddress;
  readonly timeline: Timeline;
  /** A running single node checks its claim itself, and is ahead of `timeline`. */
  readonly isAhead: boolean;
  /** The reservation of a switch that was committed, but perhaps not finished. */
  readonly committed: string | null;
  /** The advice for a node that finds its old store closed. */
  readonly remedy: string;
  tenants(): Promise<string[]>;
  /** See chunk-names.ts. */
  nameNumbers(tenant: string): Promise<ReadonlyMap<string, number>>;
  /** The referenced chunks. A running single node may collect some soon afterwards. */
  references(journal: CopyJournal): Promise<References>;
  /** From one moment within this call on, nodes start only on the target. */
  commit(target: RawStore, reservation: string): Promise<void>;
}
