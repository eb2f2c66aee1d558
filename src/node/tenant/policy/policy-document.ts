/**
 * The operator's policy in DIR/policy.json, with one entry for each level's path:
 *
 *     { "version": 1, "levels": { "/": {cluster}, "/acme": {organization}, "/acme/default": {project}, "/acme/default/train": {workload} } }
 */
import { z } from "zod";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { NAMESPACE_NAME_PATTERN, TENANT_NAME_PATTERN, WORKLOAD_NAME_PATTERN } from "#common/protocol/limits.ts";
import {
  CACHE_MODES,
  CEILING_KEYS,
  type CeilingKey,
  clusterPolicy,
  type EffectivePolicy,
  intersect,
  narrow,
  POLICY_RANGES,
  type PolicyLevel,
  type PolicyNumber,
} from "#common/protocol/model/policy.ts";

/** Identifies a level. The names below that level are null, so all null means the cluster. */
export const scopeSchema = z.strictObject({
  tenant: z.string().regex(TENANT_NAME_PATTERN).nullable(),
  namespace: z.string().regex(NAMESPACE_NAME_PATTERN).nullable(),
  workload: z.string().regex(WORKLOAD_NAME_PATTERN).nullable(),
});
export type PolicyScope = Readonly<z.infer<typeof scopeSchema>>;
const CLUSTER_SCOPE: PolicyScope = { tenant: null, namespace: null, workload: null };

const number = (key: PolicyNumber) => z.int().min(POLICY_RANGES[key].min).max(POLICY_RANGES[key].max).optional();

export const levelSchema = z.strictObject({
  cache_enabled: z.boolean().optional(),
  allowed_modes: z.array(z.enum(CACHE_MODES)).optional(),
  max_cache_bytes: number("max_cache_bytes"),
  max_node_cache_bytes: number("max_node_cache_bytes"),
  metadata_ttl_ms: number("metadata_ttl_ms"),
  max_disconnect_seconds: number("max_disconnect_seconds"),
  key_health_interval_ms: number("key_health_interval_ms"),
  staging_enabled: z.boolean().optional(),
  encryption_required: z.boolean().optional(),
  wipe_required: z.boolean().optional(),
  mode: z.enum(CACHE_MODES).optional(),
  trash_days: number("trash_days"),
});

function isLevelPath(path: string): boolean {
  const [root, ...names] = path === "/" ? [""] : path.split("/");
  const patterns = [TENANT_NAME_PATTERN, NAMESPACE_NAME_PATTERN, WORKLOAD_NAME_PATTERN];
  return root === "" && names.length <= patterns.length && names.every((name, i) => patterns[i]?.test(name) === true);
}

const documentSchema = z.strictObject({
  version: z.literal(1),
  levels: z.record(z.string().refine(isLevelPath, "not a valid policy level"), levelSchema),
});
export type PolicyDocument = z.infer<typeof documentSchema>;

export const EMPTY_DOCUMENT: PolicyDocument = { version: 1, levels: {} };

/** @throws Error that says where the text is wrong */
export function parsePolicyDocument(bytes: Uint8Array): PolicyDocument {
  return parseJson(bytes, documentSchema);
}

/** "/", "/acme", "/acme/default", "/acme/default/train". */
export function levelPath({ tenant, namespace, workload }: PolicyScope): string {
  return `/${[tenant, namespace, workload].filter((name) => name !== null).join("/")}`;
}

/** The levels from the cluster down to `scope`, which is the last one. */
export function levelsDownTo(scope: PolicyScope): PolicyScope[] {
  const { tenant, namespace, workload } = scope;
  const levels = [CLUSTER_SCOPE];
  if (tenant !== null) levels.push({ ...CLUSTER_SCOPE, tenant });
  if (namespace !== null) levels.push({ tenant, namespace, workload: null });
  if (workload !== null) levels.push(scope);
  return levels;
}

/** The effective policy of these levels, the first of which is the cluster. */
export function policyOfLevels(document: PolicyDocument, levels: readonly PolicyScope[]): EffectivePolicy {
  const [cluster = {}, ...below] = levels.map((level): PolicyLevel => document.levels[levelPath(level)] ?? {});
  return below.reduce(narrow, clusterPolicy(cluster));
}

/** The policy for a session of these namespaces. Without any, it is the tenant's. */
export function policyOfSession(
  document: PolicyDocument,
  tenant: string,
  namespaces: readonly string[],
  workload: string | null,
): EffectivePolicy {
  const organization = { ...CLUSTER_SCOPE, tenant };
  const policies = namespaces.map((namespace) => policyOfLevels(document, levelsDownTo({ tenant, namespace, workload })));
  return policies.length === 0 ? policyOfLevels(document, levelsDownTo(organization)) : policies.reduce(intersect);
}

/** The keys that no level of such a session sets: their values are defaults, which the session may exceed. */
export function unsetKeys(document: PolicyDocument, tenant: string, namespaces: readonly string[], workload: string | null): CeilingKey[] {
  const scopes = [{ ...CLUSTER_SCOPE, tenant }, ...namespaces.map((namespace) => ({ tenant, namespace, workload }))];
  const levels = scopes.flatMap(levelsDownTo).map((scope) => document.levels[levelPath(scope)]);
  return CEILING_KEYS.filter((key) => levels.every((level) => level?.[key] === undefined));
}
