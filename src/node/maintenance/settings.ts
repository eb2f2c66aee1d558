/**
 * The changes of the operator's settings, one function each. A running node applies a change for a client's request (../serving/rpc/handlers/),
 * or for a local command (control-socket.ts). If no node runs, the command applies it in its own process.
 *
 * A node still polls the files, for hand edits and for the commands of earlier releases.
 *
 * A revocation that has not reached etcd fails, but stays stored: a running node honours it and keeps trying, and a stopped one passes it
 * on when it starts.
 *
 * Root also applies a change itself if another user's node fails to.
 */
import { z } from "zod";
import { revocationLine } from "#common/pki/revocation-lines.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { POLICY_KEYS } from "#common/protocol/model/policy.ts";
import { type RevocationHost, revokeSelected, selectionSchema } from "#node/access/revoke.ts";
import { accessSchema } from "#node/chunks/place-file.ts";
import { writeAccess } from "#node/chunks/placement/access-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { changeLimits, limitsChangeSchema, settleScope } from "#node/space/limits.ts";
import { levelPath, levelSchema, scopeSchema } from "#node/tenant/policy/policy-document.ts";
import { changePolicyFile, withLevel } from "#node/tenant/policy/policy-file.ts";
import { requireNarrowing } from "#node/tenant/policy/policy-levels.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

const tenantName = z.string().regex(TENANT_NAME_PATTERN);

/** The process that changes a data directory's files: its node, or a command. */
export interface FileHost {
  readonly directory: DataDirectory;
  /** The tenants that this process serves. */
  readonly tenants: ReadonlyMap<string, Tenant>;
  reloadLimits(): void;
  /** Resolves when a cluster's etcd has the changed files. */
  share(): Promise<void>;
}

export interface SettingsHost extends FileHost, RevocationHost {}

/** Applying a change twice does no harm, so a command repeats one whose outcome it does not know. Its request and result are JSON. */
export interface Change<Host, Request, Result> {
  /** The change's name on the control socket. */
  readonly name: string;
  /** Strict, so that a node never ignores a field of a later release. */
  readonly schema: z.ZodType<Request>;
  apply(host: Host, request: Request): Promise<Result>;
}

function change<Host, Request, Result>(
  name: string,
  schema: z.ZodType<Request>,
  apply: (host: Host, request: Request) => Promise<Result>,
): Change<Host, Request, Result> {
  return { name, schema, apply };
}

/** Resolves to the tenant's limits, when this node and its mounts keep to them. */
export const setLimits = change(
  "limits",
  limitsChangeSchema.extend({ tenant: tenantName }),
  async (host: FileHost, { tenant, ...limits }) => {
    const served = host.tenants.get(tenant);
    const existing = served && (() => new Set(served.originalNames()));
    await settleScope(host.directory, tenant, { ...limits, existing });
    const changed = await changeLimits(host.directory.limits, tenant, { ...limits, existing });
    host.reloadLimits();
    await served?.limitsChanged(limits.ns);
    await host.share();
    return changed;
  },
);

/** Sets and removes keys at one level. It applies from the next session on. */
export const setPolicy = change(
  "policy",
  z.strictObject({ scope: scopeSchema, set: levelSchema, unset: z.array(z.enum(POLICY_KEYS)) }),
  async (host: FileHost, { scope, set, unset }) => {
    await changePolicyFile(host.directory.path, (document) => {
      requireNarrowing(document, scope, set);
      const level = { ...document.levels[levelPath(scope)], ...set };
      for (const key of unset) delete level[key];
      return withLevel(document, scope, level);
    });
    await host.share();
  },
);

/** How nodes reach the store of a placed tenant. */
export const setStoreAccess = change(
  "store-access",
  z.strictObject({ tenant: tenantName, access: accessSchema }),
  async (host: FileHost, { tenant, access }) => {
    await writeAccess(host.directory.stores, tenant, access);
    await host.share();
  },
);

export const revokeOfTenant = change("revoke", selectionSchema, revokeSelected);

/** The certificate of a dashboard or of its user, which belongs to no tenant. */
export const revokeOfOperator = change("revoke-operator", z.strictObject({ serial: z.hex() }), async (host: RevocationHost, { serial }) => {
  await host.enforce(new Map([[serial, revocationLine(serial, "operator")]]));
});

export const CHANGES: readonly Change<SettingsHost, unknown, unknown>[] = [
  setLimits,
  setPolicy,
  setStoreAccess,
  revokeOfTenant,
  revokeOfOperator,
];
