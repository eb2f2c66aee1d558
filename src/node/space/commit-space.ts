/**
 * Keeps a delta within the quotas of its namespace and its tenant. Its growth is measured and reserved first, which may have to wait.
 * Other deltas can change the shard meanwhile, so the shard measures it again as it applies it. If the reservation no longer covers it,
 * nothing is applied, and the delta starts over with the new figure.
 */
import { NodeError } from "#common/protocol/errors.ts";
import type { CommitResult, Delta } from "#common/protocol/messages.ts";
import type { QuotaScope } from "#common/protocol/model/volumes.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { CommitRequest, Growth } from "#node/metadata/engine.ts";
import type { Reservation, SpaceAccount } from "./space-account.ts";
import type { SpaceNamespace } from "./space-namespaces.ts";

/** How the shard reports back. */
export type CommitHooks = Pick<CommitRequest, "admit" | "onApplied">;

/** The accounts that a commit is charged to. Each is null if there is no such quota. */
interface Accounts {
  readonly ofNamespace: SpaceAccount | null;
  readonly ofTenant: SpaceAccount | null;
  /** What the delta's chunks will cost the namespace; null without a limit on its bytes. */
  readonly chunkCharge: number | null;
  readonly scope: QuotaScope;
}

const NO_GROWTH: Growth = { inodes: 0, contentBytes: 0, nameBytes: 0, upkeepBytes: 0, isRemoval: true, hasStrayCounters: false };
const OUTDATED = new NodeError("over_quota", "the delta has outgrown its reservation");

/** @throws NodeError "over_quota", and the errors of `commit` */
export async function commitWithinQuotas(
  { ofNamespace, ofTenant, chunkCharge, scope }: Accounts,
  namespace: SpaceNamespace,
  session: Session,
  delta: Delta,
  commit: (hooks: CommitHooks) => Promise<CommitResult>,
): Promise<CommitResult> {
  // The node rewrites an unlink (coherence/open-files/unlinked-files.ts), and only the result shows that it needs no space.
  let growth = delta.deletes.length > 0 && !delta.isBuffered ? NO_GROWTH : await namespace.shard.growth(delta);
  let uploadedBytes = chunkCharge ?? 0;
  for (;;) {
    let inNamespace: Reservation | undefined;
    let inTenant: Reservation | undefined;
    const admit = (measured: Growth, measureCharge: (isLive: boolean) => number): NodeError | null => {
      if (measured.hasStrayCounters && session.grant !== null)
        return new NodeError("bad_request", "expected counters only for directories that exist");
      const charge = chunkCharge === null ? 0 : measureCharge(scope === "live");
      if (covers(growth, measured) && charge <= uploadedBytes) return null;
      [growth, uploadedBytes] = [measured, charge];
      return OUTDATED;
    };
    const onApplied = (isReplay: boolean): void => {
      if (isReplay) return;
      inNamespace?.stored();
      inTenant?.stored();
    };
    try {
      inNamespace = await ofNamespace?.reserve(session.id, { ...growth, uploadedBytes, isBuffered: delta.isBuffered });
      inTenant = await ofTenant?.reserve(session.id, { ...growth, isBuffered: delta.isBuffered });
      return await commit({ admit, onApplied });
    } catch (error) {
      if (error !== OUTDATED) throw error;
    } finally {
      inNamespace?.failed();
      inTenant?.failed();
    }
  }
}

function covers(reserved: Growth, measured: Growth): boolean {
  return (["inodes", "contentBytes", "nameBytes", "upkeepBytes"] as const).every((part) => measured[part] <= reserved[part]);
}
