/** Parses the options of `kiseki tenant grant` that describe the scope. */
import type { WantedNamespace } from "#client/admin/issue-grant.ts";
import { DAY_MS, parseDuration, SECOND_MS } from "#common/config/syntax/units.ts";
import { LABEL_PATTERN } from "#common/pki/grant-scope.ts";
import { usageError } from "#common/process/failure.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import { GRANTED_NAMESPACES_MAX } from "#common/protocol/messages/grants.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { TenantGrantOptions } from "./options.ts";

/** A grant lasts at most as long as a tenant's own certificate lasts by default. */
const LIFETIME_MAX_DAYS = 3_650;
const ENTRY = /^(?<name>[^@:]+)(?:@(?<snapshot>.+?))?(?::(?<access>ro|rw))?$/;

/** @throws CommandError */
export function wantedNamespaces(
  options: Pick<TenantGrantOptions, "namespace" | "readOnly" | "snapshot" | "snapshots">,
): WantedNamespace[] {
  const entries = options.namespace.flatMap((text) => text.split(",").map((entry) => entry.trim()));
  if (entries.length > GRANTED_NAMESPACES_MAX) throw usageError(`--namespace: a grant has at most ${GRANTED_NAMESPACES_MAX} namespaces`);
  if (options.snapshot !== undefined && (options.snapshot === "" || entries.length > 1 || entries[0]?.includes("@")))
    throw new UsageError("--snapshot takes a name, and needs exactly one namespace; with several, give --namespace NAME@SNAPSHOT");
  const seen = new Set<string>();
  const wanted = entries.map((entry) => {
    const { name = "", snapshot = options.snapshot ?? "", access } = ENTRY.exec(entry)?.groups ?? {};
    if (!NAMESPACE_NAME_PATTERN.test(name)) throw usageError(`--namespace ${entry}: expected NAME, NAME:ro, NAME:rw or NAME@SNAPSHOT`);
    if (seen.has(name)) throw usageError(`--namespace ${entry}: namespace ${name} is named twice; name it once`);
    seen.add(name);
    const isReadOnly = options.readOnly === true || snapshot !== "";
    if (isReadOnly && access === "rw")
      throw usageError(`--namespace ${entry}: ${snapshot === "" ? "contradicts --read-only" : "a snapshot is read-only"}; leave out :rw`);
    return { name, isWritable: !isReadOnly && access !== "ro", snapshot };
  });
  if (options.snapshots === true && !wanted.some(({ isWritable }) => isWritable))
    throw usageError("--snapshots needs a read-write namespace; every grant can read the snapshots of its namespaces");
  return wanted;
}

/** The inverse of wantedNamespaces. */
export function formatNamespaces(namespaces: readonly WantedNamespace[]): string {
  return namespaces
    .map(({ name, isWritable, snapshot }) => name + (snapshot !== "" ? `@${snapshot}` : isWritable ? ":rw" : ":ro"))
    .join(",");
}

/** @throws CommandError */
export function lifetimeMsOf(text: string): number {
  const ms = parseDuration(text, null);
  if (ms !== null && ms >= SECOND_MS && ms <= LIFETIME_MAX_DAYS * DAY_MS) return ms;
  throw usageError(`--expires ${text}: expected a time with a unit, from 1s to ${LIFETIME_MAX_DAYS}d, such as 48h`);
}

/** @throws CommandError */
export function checkLabel(label: string | undefined, option = "--label"): void {
  if (label === undefined || LABEL_PATTERN.test(label)) return;
  throw usageError(`${option} ${label}: use 1 to 128 letters, digits and any of . _ : @ = + -`);
}
