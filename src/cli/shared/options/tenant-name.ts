import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";

/** Call this first, so that a typo gets the same error in every command. @throws CommandError */
export function checkTenantName(name: string): void {
  if (TENANT_NAME_PATTERN.test(name)) return;
  throw usageError(`${name}: not a tenant name; use 1 to 64 of a-z, 0-9, ".", "_", "-", beginning and ending with a letter or digit`);
}

/** Checks --tenant for commands whose argument names the tenant. @throws CommandError if --tenant names another */
export function checkSameTenant(name: string, option: string | undefined): void {
  if (option === undefined || option === name) return;
  throw usageError(`--tenant ${option}: the command names tenant ${name}; leave --tenant out`);
}

/** `path` names the credentials file. @throws CommandError */
export function requireTenant(path: string, credentials: { readonly tenant: string }, tenant: string): void {
  if (credentials.tenant === tenant) return;
  throw new CommandError(ExitStatus.notAuthorized, `${path}: the credentials are for tenant ${credentials.tenant}, not ${tenant}`);
}

/** `cluster` is that of the CA. @throws CommandError */
export function requireCluster(path: string, credentials: { readonly cluster: string }, cluster: string): void {
  if (credentials.cluster === cluster) return;
  const message = `${path}: the credentials are for cluster ${credentials.cluster}, but this CA is for cluster ${cluster}`;
  throw new CommandError(ExitStatus.failure, message);
}
