/**
 * The client's side of the cache policy (common/protocol/model/policy.ts). It is fetched when a session starts, saved in the pool for a start
 * without a node, and applied to the mount's options.
 */
import { join } from "node:path";
import { z } from "zod";
import { formatSize } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { beginFallback } from "#common/metrics/fallbacks.ts";
import { readJsonOrNull } from "#common/or-default.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import {
  CACHE_MODES,
  type CacheMode,
  CEILING_KEYS,
  type CeilingKey,
  type EffectivePolicy,
  FALLBACK_POLICY,
  POLICY_RANGES,
  type PolicyNumber,
} from "#common/protocol/model/policy.ts";

/** The timeout of the policy request, for a mount that can start from its pool instead. */
const POLICY_TIMEOUT_MS = 3_000;

/** The file in a pool that has the policy of its last session. */
const POLICY_FILE = "policy.json";

/** The inputs of the policy, apart from the tenant. */
export interface PolicySubject {
  readonly namespaces: readonly string[] | "all";
  /** The workload's name, or null if none is given. */
  readonly workload: string | null;
}

/** The source of a policy: the node, the pool's saved copy, or the built-in fallback. */
export type PolicyOrigin = "node" | "pool" | "fallback";

export interface OpenedPolicy {
  readonly policy: EffectivePolicy;
  /** The keys that no level sets, which limit nothing. Absent: not known, so all of them limit. */
  readonly unset?: readonly CeilingKey[] | undefined;
  readonly origin: PolicyOrigin;
}

/** The part of NodeClient (common/transport/rpc-client/node-client.ts) that is needed. */
export interface PolicyNode {
  readonly connected: boolean;
  call(op: "policyGet", request: RequestOf<"policyGet">, options: { timeoutMs?: number }): Promise<{ response: ResponseOf<"policyGet"> }>;
}

/**
 * Fetches the policy for a new session. `poolPath`: an adopted pool, whose saved policy applies if no node provides one, or null.
 * @throws NodeError "not_authorized", "key_revoked"; without such a pool, any failure of the request
 */
export async function openPolicy(client: PolicyNode, subject: PolicySubject, poolPath: string | null, log: Logger): Promise<OpenedPolicy> {
  const stored = poolPath === null ? null : readStoredPolicy(poolPath);
  const request = { namespaces: subject.namespaces === "all" ? [] : [...subject.namespaces], workload: subject.workload ?? "" };
  // A guess would last as long as the mount, which would then delete without the policy's trash, and cache what the policy forbids.
  if (poolPath === null || (stored === null && client.connected))
    return { ...(await client.call("policyGet", request, {})).response, origin: "node" };
  let why: unknown;
  try {
    // Not connected: a session that starts from its pool must not wait for a node.
    if (stored !== null && !client.connected) throw new Error("no node can be reached");
    const { response } = await client.call("policyGet", request, { timeoutMs: POLICY_TIMEOUT_MS });
    return { ...response, origin: "node" };
  } catch (error) {
    // These errors are fatal whatever the policy.
    if (error instanceof NodeError && (error.code === "not_authorized" || error.code === "key_revoked")) throw error;
    why = error;
  }
  if (stored !== null) {
    log.warn({ err: why }, "cannot fetch the cache policy; using the copy stored in the pool");
    return { ...stored, origin: "pool" };
  }
  const message = "cannot fetch the cache policy; using the fallback: organic mode, at most 10 GB, metadata TTL 5 s";
  log.warn({ err: why }, message);
  beginFallback("policy", message);
  return { policy: FALLBACK_POLICY, origin: "fallback" };
}

/** The mount's cache options. null: not given. */
export type CacheChoice = { readonly [Option in keyof CacheSettings]: CacheSettings[Option] | null };

/** The effective cache settings of a session. */
export interface CacheSettings {
  readonly cacheMode: CacheMode;
  readonly cacheL2MaxBytes: number;
  /**
   * Whether the pool is to be encrypted. true: the option or the policy requires it. null: a new pool is encrypted, and an inherited one
   * need not be.
   */
  readonly cacheEncryption: boolean | null;
  readonly metaTtlMs: number;
  readonly attrTimeoutMs: number;
  readonly entryTimeoutMs: number;
}

/** An option that the policy did not grant as asked. */
export interface Clamp {
  /** The option's name, as written after -o. */
  readonly option: "cache_mode" | "cache_l2_max" | "cache_encryption" | "meta_ttl_ms" | "attr_timeout" | "entry_timeout";
  /** Sizes in bytes, times in milliseconds. */
  readonly asked: string | number;
  readonly taken: string | number;
}

/** Clamps the options to the policy. Options that were not given take the policy's values. */
export function clampChoice(
  policy: EffectivePolicy,
  choice: CacheChoice,
  unset: readonly CeilingKey[] = [],
): { settings: CacheSettings; clamps: Clamp[] } {
  const clamps: Clamp[] = [];
  const atMost = (option: Clamp["option"], asked: number | null, key: CeilingKey, unasked = policy[key]): number => {
    if (asked === null) return unasked;
    if (asked <= policy[key] || unset.includes(key)) return asked;
    clamps.push({ option, asked, taken: policy[key] });
    return policy[key];
  };
  const asked = choice.cacheMode;
  const granted = asked === null || (policy.cache_enabled ? policy.allowed_modes.includes(asked) : asked === "bypass");
  const cacheMode = granted && asked !== null ? asked : policy.mode;
  if (asked !== null && asked !== cacheMode) clamps.push({ option: "cache_mode", asked, taken: cacheMode });
  const cacheL2MaxBytes = cacheMode === "bypass" ? 0 : atMost("cache_l2_max", choice.cacheL2MaxBytes, "max_cache_bytes");
  const cacheEncryption = policy.encryption_required === true || choice.cacheEncryption;
  if (cacheEncryption === true && choice.cacheEncryption === false) clamps.push({ option: "cache_encryption", asked: "off", taken: "on" });
  const ttl = "metadata_ttl_ms";
  const metaTtlMs = atMost("meta_ttl_ms", choice.metaTtlMs, ttl);
  const settings = {
    cacheMode,
    cacheL2MaxBytes,
    cacheEncryption,
    metaTtlMs,
    // The kernel's dentry and attribute timeouts default to our own.
    attrTimeoutMs: atMost("attr_timeout", choice.attrTimeoutMs, ttl, metaTtlMs),
    entryTimeoutMs: atMost("entry_timeout", choice.entryTimeoutMs, ttl, metaTtlMs),
  };
  return { settings, clamps };
}

/** Formats a value as it is written after -o. */
function written(option: Clamp["option"], value: string | number): string {
  if (typeof value === "string" || option === "meta_ttl_ms") return String(value);
  return option === "cache_l2_max" ? formatSize(value) : `${value / 1_000}`;
}

/** clampChoice, with a warning in the log and on the terminal for each clamped option. */
export function applyPolicy({ policy, unset, origin }: OpenedPolicy, choice: CacheChoice, log: Logger): CacheSettings {
  const { settings, clamps } = clampChoice(policy, choice, unset);
  log.info({ policy, origin }, "cache policy");
  for (const clamp of clamps) {
    const { option, asked, taken } = clamp;
    const message = `the cache policy does not allow ${option}=${written(option, asked)}: using ${written(option, taken)}`;
    log.warn({ ...clamp }, message);
    warnAtStartup(
      `${message}; ${origin === "fallback" ? "the policy could not be fetched, so the fallback applies" : "see: kiseki policy show-effective"}`,
    );
  }
  return settings;
}

const number = (key: PolicyNumber) => z.int().min(POLICY_RANGES[key].min).max(POLICY_RANGES[key].max);
const storedSchema = z.strictObject({
  cache_enabled: z.boolean(),
  allowed_modes: z.array(z.enum(CACHE_MODES)).max(CACHE_MODES.length),
  max_cache_bytes: number("max_cache_bytes"),
  max_node_cache_bytes: number("max_node_cache_bytes").nullable(),
  max_node_cache_percent: z.int().min(0).max(100).nullable(),
  metadata_ttl_ms: number("metadata_ttl_ms"),
  max_disconnect_seconds: number("max_disconnect_seconds"),
  key_health_interval_ms: number("key_health_interval_ms"),
  staging_enabled: z.boolean(),
  mode: z.enum(CACHE_MODES),
  trash_days: number("trash_days").default(0),
  encryption_required: z.boolean().exactOptional(),
  wipe_required: z.boolean().exactOptional(),
  unset: z.array(z.enum(CEILING_KEYS)).optional(),
}) satisfies z.ZodType<EffectivePolicy>;

/** Saves the node's policy in the pool, for a session that starts without a node. Failures are logged. */
export function rememberPolicy(poolPath: string, { policy, unset, origin }: OpenedPolicy, log: Logger): void {
  if (origin !== "node") return;
  try {
    storePolicy(poolPath, { ...policy, unset });
  } catch (error) {
    log.warn({ err: error }, "cannot store the cache policy in the pool");
  }
}

/** Replaces the file atomically. @throws a system error (ENOSPC, EROFS, ...) */
function storePolicy(poolPath: string, policy: EffectivePolicy & Pick<OpenedPolicy, "unset">): void {
  replaceFileSync(join(poolPath, POLICY_FILE), JSON.stringify(policy));
}

/** The saved policy, or null if it is missing or invalid. */
function readStoredPolicy(poolPath: string): Omit<OpenedPolicy, "origin"> | null {
  const stored = readJsonOrNull(join(poolPath, POLICY_FILE), storedSchema);
  if (stored === null) return null;
  const { unset, ...policy } = stored;
  return { policy, unset };
}
