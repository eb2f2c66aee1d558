/** The cache policy. */
import {
  bad,
  type Field,
  flag,
  integer,
  list,
  mapped,
  matching,
  nullable,
  oneOf,
  operation,
  optional,
  struct,
  tuple,
} from "../codec/fields.ts";
import { NAMESPACES_MAX, WORKLOAD_NAME_PATTERN } from "../limits.ts";
import {
  CACHE_MODES,
  type CacheMode,
  CEILING_KEYS,
  type CeilingKey,
  type EffectivePolicy,
  POLICY_RANGES,
  type PolicyNumber,
} from "../model/policy.ts";
import { namespace } from "./common.ts";

const mode = oneOf(CACHE_MODES);
const modeList = list(mode, CACHE_MODES.length);

/** Each mode appears at most once, in the order of CACHE_MODES. */
function modes(value: unknown, what: string): readonly CacheMode[] {
  const given = modeList.decode(value, what);
  if (given.join() === CACHE_MODES.filter((known) => given.includes(known)).join()) return given;
  throw bad(what, value, "an ordered set");
}

function within(key: PolicyNumber): Field<number> {
  return integer(POLICY_RANGES[key].min, POLICY_RANGES[key].max);
}

const policy = mapped(
  struct({
    cache_enabled: flag,
    allowed_modes: modes,
    max_cache_bytes: within("max_cache_bytes"),
    max_node_cache_bytes: nullable(within("max_node_cache_bytes")),
    max_node_cache_percent: nullable(integer(0, 100)),
    metadata_ttl_ms: within("metadata_ttl_ms"),
    max_disconnect_seconds: within("max_disconnect_seconds"),
    key_health_interval_ms: within("key_health_interval_ms"),
    staging_enabled: flag,
    mode,
    trash_days: optional(within("trash_days")),
    encryption_required: optional(flag),
    wipe_required: optional(flag),
  }),
  ({ encryption_required, ...sent }): EffectivePolicy => ({
    ...sent,
    trash_days: sent.trash_days ?? 0,
    ...(encryption_required && { encryption_required }),
  }),
  // An optional field travels only if all before it do.
  ({ trash_days, ...rest }) => {
    if (rest.wipe_required !== undefined) return { encryption_required: false, ...rest, trash_days };
    return trash_days === 0 && rest.encryption_required === undefined ? rest : { ...rest, trash_days };
  },
);

/** One flag for each of CEILING_KEYS. */
const ceilingKeys: Field<CeilingKey[]> = {
  encode: (keys) => CEILING_KEYS.map((key) => keys.includes(key)),
  decode: (input, what) => CEILING_KEYS.filter((key, i) => flag(tuple(input, CEILING_KEYS.length, what)[i], key)),
};

const workloadName = matching(WORKLOAD_NAME_PATTERN);
const workload = (value: unknown, what: string): string => (value === "" ? "" : workloadName(value, what));

export const POLICY_OPS = {
  /**
   * The narrowest policy over these namespaces (empty: all of the tenant's) for `workload` ("": none). `unset` has the keys that no level
   * sets.
   */
  policyGet: operation(24, { namespaces: list(namespace, NAMESPACES_MAX), workload }, { policy, unset: ceilingKeys }),
};
