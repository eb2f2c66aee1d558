/** Describes the levels of a policy, and checks that a level only narrows those above it. */
import { describeEffective, formatPolicyValue } from "#common/config/policy-values.ts";
import {
  clusterPolicy,
  DEFAULT_POLICY,
  type EffectivePolicy,
  narrow,
  POLICY_KEYS,
  type PolicyKey,
  type PolicyLevel,
  widenings,
} from "#common/protocol/model/policy.ts";
import { levelPath, levelsDownTo, type PolicyDocument, type PolicyScope, policyOfLevels } from "./policy-document.ts";

/** "cluster", "acme", "acme/default". */
export function nameOf(scope: PolicyScope): string {
  return scope.tenant === null ? "cluster" : levelPath(scope).slice(1);
}

/** The keys that the level sets, with their values as text. */
export function said(level: PolicyLevel): [PolicyKey, string][] {
  return POLICY_KEYS.flatMap((key) => (level[key] === undefined ? [] : [[key, formatPolicyValue(key, level[key])] as [PolicyKey, string]]));
}

/** @throws Error, one line, if `change` allows more than the levels above `scope` */
export function requireNarrowing(document: PolicyDocument, scope: PolicyScope, change: PolicyLevel): void {
  const above = levelsDownTo(scope).slice(0, -1);
  const level = { ...document.levels[levelPath(scope)], ...change };
  const upper = above.length === 0 ? null : policyOfLevels(document, above);
  const wide = upper === null ? [] : widenings(upper, change);
  if (upper !== null && wide.length > 0) {
    const texts = said(change).flatMap(([key, text]) => (wide.includes(key) ? [wideText(document, above, upper, key, text)] : []));
    throw new Error(`${texts.join("; ")}: a level may only narrow those above it`);
  }
  const result = upper === null ? clusterPolicy(level) : narrow(upper, level);
  if ((change.mode !== undefined || change.allowed_modes !== undefined) && level.mode !== undefined) {
    if (!result.allowed_modes.includes(level.mode)) {
      const allowed = formatPolicyValue("allowed_modes", result.allowed_modes);
      throw new Error(`mode=${level.mode} is not among allowed_modes=${allowed}; set both, so that they agree`);
    }
  }
}

function wideText(document: PolicyDocument, above: PolicyScope[], upper: EffectivePolicy, key: PolicyKey, text: string): string {
  const shown = key === "mode" ? "allowed_modes" : key;
  return `${key}=${text} is wider than ${shown}=${describeEffective(upper, shown)} (${originsOf(document, above)[shown]})`;
}

/** For each key, the name of the level that decides it, or "default". */
export function originsOf(document: PolicyDocument, levels: readonly PolicyScope[]): Record<PolicyKey, string> {
  const origins = Object.fromEntries(POLICY_KEYS.map((key) => [key, "default"])) as Record<PolicyKey, string>;
  let above = DEFAULT_POLICY;
  for (const [depth, scope] of levels.entries()) {
    const policy = policyOfLevels(document, levels.slice(0, depth + 1));
    const own = depth === 0 ? document.levels[levelPath(scope)] : undefined;
    for (const key of POLICY_KEYS) if (own?.[key] !== undefined || String(policy[key]) !== String(above[key])) origins[key] = nameOf(scope);
    above = policy;
  }
  return origins;
}
