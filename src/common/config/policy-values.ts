/** Parses and formats cache policy values: max_cache_bytes=10G, metadata_ttl_ms=5s, allowed_modes=organic,bypass. */
import {
  CACHE_MODES,
  type CacheMode,
  type EffectivePolicy,
  POLICY_KEYS,
  POLICY_RANGES,
  type PolicyKey,
  type PolicyLevel,
  type PolicyNumber,
} from "#common/protocol/model/policy.ts";
import { ConfigError } from "./config-error.ts";
import { DAY_MS, formatSize, parseDurationIn, parseSize, SECOND_MS } from "./syntax/units.ts";
import { alternatives, parseBoolean, parseWord } from "./syntax/words.ts";

/** Milliseconds of one unit of the keys that are times. */
const TIME_UNIT_MS = { metadata_ttl_ms: 1, max_disconnect_seconds: SECOND_MS, key_health_interval_ms: 1, trash_days: DAY_MS } as const;

function isTime(key: PolicyNumber): key is keyof typeof TIME_UNIT_MS {
  return key in TIME_UNIT_MS;
}

/** A bare number is in the key's own unit. */
function parseNumber(key: PolicyNumber, text: string): number | null {
  return isTime(key) ? parseDurationIn(text, TIME_UNIT_MS[key]) : parseSize(text);
}

function expectedOf(key: PolicyKey): string {
  switch (key) {
    case "cache_enabled":
    case "encryption_required":
    case "wipe_required":
    case "staging_enabled":
      return "true or false";
    case "allowed_modes":
      return `some of ${CACHE_MODES.join(",")}, separated by commas`;
    case "mode":
      return alternatives(CACHE_MODES);
    default: {
      const { min, max } = POLICY_RANGES[key];
      if (key === "trash_days") return `days from ${min} to ${max}`;
      if (!isTime(key)) return `a size from ${formatSize(min)} to ${formatSize(max)}, such as 10G`;
      const unit = TIME_UNIT_MS[key] === 1 ? "milliseconds" : "seconds";
      return `${unit} from ${min} to ${max}, or a time such as 5s or 2m`;
    }
  }
}

/** A policy level that sets only `key`, or null if the text is invalid for this key. */
function parseValue(key: PolicyKey, text: string): PolicyLevel | null {
  switch (key) {
    case "cache_enabled":
    case "encryption_required":
    case "wipe_required":
    case "staging_enabled": {
      const value = parseBoolean(text);
      return value === null ? null : { [key]: value };
    }
    case "allowed_modes": {
      const modes = text.split(",").map((word) => parseWord(CACHE_MODES, word));
      return modes.includes(null) ? null : { allowed_modes: CACHE_MODES.filter((mode) => modes.includes(mode)) };
    }
    case "mode": {
      const mode = parseWord(CACHE_MODES, text);
      return mode === null ? null : { mode };
    }
    default: {
      const value = parseNumber(key, text);
      const { min, max } = POLICY_RANGES[key];
      return value !== null && value >= min && value <= max ? { [key]: value } : null;
    }
  }
}

/** @throws ConfigError for an unknown key */
export function parsePolicyKey(word: string): PolicyKey {
  const key = POLICY_KEYS.find((known) => known === word);
  if (key === undefined) throw new ConfigError(`${word}: unknown policy key; the keys are ${POLICY_KEYS.join(", ")}`);
  return key;
}

/**
 * Parses "KEY=VALUE" words into one policy level.
 * @throws ConfigError for the first invalid word
 */
export function parsePolicyWords(words: readonly string[]): PolicyLevel {
  const level: PolicyLevel = {};
  for (const word of words) {
    const [name = "", ...rest] = word.split("=");
    const key = parsePolicyKey(name);
    if (rest.length === 0) throw new ConfigError(`${key}: expected ${key}=VALUE, where VALUE is ${expectedOf(key)}`);
    if (level[key] !== undefined) throw new ConfigError(`${key}: given twice`);
    const text = rest.join("=").trim();
    const parsed = parseValue(key, text);
    if (parsed === null) throw new ConfigError(`${key}: expected ${expectedOf(key)}, got ${JSON.stringify(text)}`);
    Object.assign(level, parsed);
  }
  return level;
}

/** Formats a value so that parsePolicyWords can read it back. */
export function formatPolicyValue(key: PolicyKey, value: boolean | number | CacheMode | readonly CacheMode[]): string {
  if (typeof value === "object") return value.join(",");
  return typeof value === "number" && (key === "max_cache_bytes" || key === "max_node_cache_bytes") ? formatSize(value) : String(value);
}

/** Formats an effective value for display. */
export function describeEffective(policy: EffectivePolicy, key: PolicyKey): string {
  if (key === "max_node_cache_bytes") {
    const { max_node_cache_bytes: bytes, max_node_cache_percent: percent } = policy;
    const share = percent === null ? null : `${percent}% of the filesystem`;
    return [bytes === null ? null : formatSize(bytes), share].filter((part) => part !== null).join(", at most ");
  }
  if (key === "allowed_modes" && policy.allowed_modes.length === 0) return "none";
  return formatPolicyValue(key, policy[key] ?? false);
}
