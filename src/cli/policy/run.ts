/** Implements `kiseki policy`. set, unset and get work on a node's data directory, whether or not the node runs. */

import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { ALL_NAMESPACES, GivenOptions } from "#common/config/mount-config.ts";
import { describeEffective, parsePolicyKey, parsePolicyWords } from "#common/config/policy-values.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { TransportError } from "#common/protocol/errors.ts";
import { NAMESPACE_NAME_PATTERN, TENANT_NAME_PATTERN, WORKLOAD_NAME_PATTERN } from "#common/protocol/limits.ts";
import { type EffectivePolicy, POLICY_KEYS, type PolicyKey } from "#common/protocol/model/policy.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { setPolicy } from "#node/maintenance/settings.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { levelPath, levelsDownTo, type PolicyScope, policyOfLevels } from "#node/tenant/policy/policy-document.ts";
import { policyPathOf } from "#node/tenant/policy/policy-file.ts";
import { nameOf, originsOf, said } from "#node/tenant/policy/policy-levels.ts";
import { readPolicyDocument } from "#node/tenant/policy/policy-store.ts";
import { changeSettings } from "../shared/connect/change-settings.ts";
import { withNode } from "../shared/connect/with-node.ts";
import { UsageError } from "../shared/usage-error.ts";

/** A node without policy support closes the connection instead of responding. */
const POLICY_TIMEOUT_MS = 5_000;

/** Selects a level. With no option, it is the cluster level. */
interface LevelOptions {
  readonly tenant?: string;
  readonly namespace?: string;
  readonly workload?: string;
}

interface PolicyOptions extends LevelOptions {
  readonly dataDir: string;
  readonly json?: boolean;
}

interface ShowEffectiveOptions extends LevelOptions {
  readonly dataDir?: string;
  readonly json?: boolean;
  /** Ask a running node instead of reading dataDir. */
  readonly dataAddr?: string;
  readonly credentials?: string;
  readonly passphraseFile?: string;
}

function checkName(option: string, name: string | undefined, pattern: RegExp): string | null {
  if (name === undefined) return null;
  if (pattern.test(name) && (option !== "--namespace" || name !== ALL_NAMESPACES)) return name;
  throw usageError(`${option} ${name}: not a name; use 1 to 64 letters and digits, with ".", "_", "-" inside`);
}

/** @throws CommandError if a name is invalid, or the level above it is missing */
function scopeOf(options: LevelOptions): PolicyScope {
  const tenant = checkName("--tenant", options.tenant, TENANT_NAME_PATTERN);
  const namespace = checkName("--namespace", options.namespace, NAMESPACE_NAME_PATTERN);
  const workload = checkName("--workload", options.workload, WORKLOAD_NAME_PATTERN);
  if (namespace !== null && tenant === null) throw new UsageError("--namespace needs --tenant");
  if (workload !== null && namespace === null) throw new UsageError("--workload needs --tenant and --namespace");
  return { tenant, namespace, workload };
}

/** The current names of the tenant's namespaces. */
function namesIn(directory: DataDirectory, tenant: string): string[] {
  const engine = new SqliteEngine(directory.tenants);
  const renamed = engine.renamed(tenant);
  return engine.list(tenant).map((ns) => calledNow(renamed, ns));
}

/** A policy may name a future tenant or namespace, but a typo looks the same. */
function warnOfUnknown(dataDir: string, { tenant, namespace }: PolicyScope): void {
  if (tenant === null) return;
  const directory = new DataDirectory(dataDir);
  const path = join(directory.tenants, tenant);
  const issued = existsSync(join(directory.pki, "tenants", `${tenant}.json`));
  if (!existsSync(path) && !issued) process.stderr.write(`kiseki: note: this node has no tenant ${tenant} yet\n`);
  else if (namespace !== null && existsSync(path) && !namesIn(directory, tenant).includes(namespace)) {
    process.stderr.write(`kiseki: note: tenant ${tenant} has no namespace ${namespace} yet\n`);
  }
}

/** @throws CommandError, ConfigError */
export async function setPolicyCommand(words: readonly string[], options: PolicyOptions): Promise<void> {
  const scope = scopeOf(options);
  const change = parsePolicyWords(words);
  const dataDir = resolve(options.dataDir);
  await changeSettings(new DataDirectory(dataDir), setPolicy, { scope, set: change, unset: [] });
  warnOfUnknown(dataDir, scope);
  const keys = said(change).map(([key, text]) => `${key}=${text}`);
  process.stdout.write(`kiseki: set ${keys.join(" ")} at level ${nameOf(scope)}, for mounts that start from now on\n`);
}

/** @throws CommandError, ConfigError */
export async function unsetPolicyCommand(words: readonly string[], options: PolicyOptions): Promise<void> {
  const scope = scopeOf(options);
  const keys = words.map(parsePolicyKey);
  await changeSettings(new DataDirectory(resolve(options.dataDir)), setPolicy, { scope, set: {}, unset: keys });
  process.stdout.write(`kiseki: unset ${keys.join(" ")} at level ${nameOf(scope)}, for mounts that start from now on\n`);
}

/** @throws CommandError */
export function getPolicyCommand(options: PolicyOptions): void {
  const scope = scopeOf(options);
  const { levels } = readPolicyDocument(policyPathOf(resolve(options.dataDir)));
  const path = levelPath(scope);
  const chosen = scope.tenant === null ? levels : { [path]: levels[path] ?? {} };
  if (options.json === true) {
    process.stdout.write(`${JSON.stringify(chosen)}\n`);
    return;
  }
  // On standard error, so that scripts can parse the output.
  if (Object.values(chosen).every((values) => said(values).length === 0))
    process.stderr.write(
      `kiseki: nothing is set${scope.tenant === null ? "" : " at this level"}; for the effective policy, run: kiseki policy show-effective\n`,
    );
  for (const [level, values] of Object.entries(chosen)) {
    for (const [key, text] of said(values)) process.stdout.write(`${level === "/" ? "cluster" : level.slice(1)}\t${key}=${text}\n`);
  }
}

function print(policy: EffectivePolicy, origins: Record<PolicyKey, string> | null, json: boolean | undefined): void {
  if (json === true) {
    process.stdout.write(`${JSON.stringify(origins === null ? { policy } : { policy, origins })}\n`);
    return;
  }
  const rows = POLICY_KEYS.map((key) => [key, describeEffective(policy, key), origins === null ? "" : `from: ${origins[key]}`] as const);
  const width = (column: 0 | 1) => maxOf(rows.map((row) => row[column].length));
  for (const [key, value, origin] of rows) {
    process.stdout.write(`${`${key.padEnd(width(0))}  ${value.padEnd(width(1))}  ${origin}`.trimEnd()}\n`);
  }
}

/** @throws CommandError, CredentialsError, TransportError, NodeError */
export async function showEffectiveCommand(options: ShowEffectiveOptions): Promise<void> {
  if (options.dataDir !== undefined) {
    if ((options.dataAddr ?? options.credentials) !== undefined)
      throw new UsageError("give either --data-dir DIR, or --data-addr HOST:PORT and --credentials FILE");
    const document = readPolicyDocument(policyPathOf(resolve(options.dataDir)));
    const levels = levelsDownTo(scopeOf(options));
    print(policyOfLevels(document, levels), originsOf(document, levels), options.json);
    return;
  }
  const { texts } = new GivenOptions(optionLayers());
  const configured = (name: "namespace" | "workload"): string | undefined => texts.find((option) => option.name === name)?.text;
  const { dataAddr, namespace = configured("namespace") ?? "default" } = options;
  if (dataAddr === undefined || dataAddr === "") {
    throw new UsageError("give --data-dir DIR on the storage node's host, or --data-addr HOST:PORT and --credentials FILE");
  }
  const namespaces = namespace === ALL_NAMESPACES ? [] : namespace.split(",");
  for (const name of namespaces) checkName("--namespace", name, NAMESPACE_NAME_PATTERN);
  const workload = checkName("--workload", options.workload ?? configured("workload"), WORKLOAD_NAME_PATTERN) ?? "";
  const { response } = await withNode({ ...options, dataAddr }, async (client) => {
    try {
      return await client.call("policyGet", { namespaces, workload }, { timeoutMs: POLICY_TIMEOUT_MS });
    } catch (error) {
      if (!(error instanceof TransportError && error.kind === "timeout")) throw error;
      throw new CommandError(ExitStatus.unreachable, "the storage node did not send its policy in time; see its log", {
        cause: error,
      });
    }
  });
  print(response.policy, null, options.json);
}
