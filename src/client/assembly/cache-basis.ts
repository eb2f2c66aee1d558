import type { CacheSettings } from "#client/cache/policy.ts";
import type { Pool } from "#client/cache/pool/pool.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import type { EffectivePolicy } from "#common/protocol/model/policy.ts";
import type { PoolKeys } from "./keys/pool-keys.ts";
import type { NamespaceNames } from "./namespace-names.ts";
import type { NodeSession } from "./node-session.ts";
import type { FollowedKeys } from "./open-keys.ts";
import type { OpenedTransfer } from "./open-transfer.ts";

/** The parts of a client that its caches are built on. */
export interface CacheBasis extends OpenedTransfer, FollowedKeys {
  readonly session: NodeSession;
  readonly keys: KeyRing;
  readonly names: NamespaceNames;
  /** The configured namespaces, by original name; with the snapshot option, that snapshot's address. */
  readonly namespaces: readonly string[] | "all";
  /** The cache policy, which is fixed for the life of the session. */
  readonly policy: EffectivePolicy;
  /** The options after the cache policy is applied. Use these, not the config's. */
  readonly settings: CacheSettings;
  /** The pool of the disk cache, or null if there is no disk cache. */
  readonly pool: Pool | null;
  readonly poolKeys: PoolKeys | null;
}
