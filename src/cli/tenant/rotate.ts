/** Implements `kiseki tenant rotate`. */
import type { Credentials } from "#client/crypto/credentials.ts";
import { FIRST_EPOCH } from "#client/crypto/epoch-keys.ts";
import { KeyRing, type WrappedKey } from "#client/crypto/key-ring.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { KEY_EPOCHS_MAX } from "#common/protocol/limits.ts";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { withNodeAndKek } from "../shared/connect/with-node.ts";
import { checkTenantName } from "../shared/options/tenant-name.ts";
import { UsageError } from "../shared/usage-error.ts";
import type { TenantRotateOptions } from "./options.ts";
import { parseRate, rewrite } from "./rewrite.ts";

/** @throws CommandError, CredentialsError, TransportError, NodeError, IntegrityError */
export async function rotateTenantCommand(name: string, options: TenantRotateOptions): Promise<void> {
  checkTenantName(name);
  if (options.rewrite !== true && options.json === true) throw new UsageError("--json needs --rewrite");
  parseRate(options.rate);
  await withNodeAndKek({ ...options, tenant: options.tenant ?? name }, async (client, credentials) => {
    if (credentials.tenant !== name) {
      throw new CommandError(ExitStatus.notAuthorized, `the credentials are for tenant ${credentials.tenant}, not ${name}`);
    }
    const { epoch, isNewKey } = await chooseEpoch(client, credentials, options.rewrite === true);
    const { policy } = (await client.call("policyGet", { namespaces: [], workload: "" })).response;
    const intervalMs = policy.key_health_interval_ms;
    if (options.rewrite === true) return await rewrite(credentials, options, { isNewKey, intervalMs });
    process.stdout.write(
      `kiseki: tenant ${name} has a new data key, epoch ${epoch}: new mounts write with it at once, running mounts within ${Math.ceil(intervalMs / 1_000)} s\n`,
    );
  });
}

/**
 * Starts a new epoch. With `isRewrite` it does so only if the newest one is from the tenant's first mount or first grant, because the same
 * command resumes an interrupted rewrite.
 */
async function chooseEpoch(
  client: NodeClient,
  { tenant, kek }: Pick<Credentials, "tenant" | "kek">,
  isRewrite: boolean,
): Promise<{ epoch: number; isNewKey: boolean }> {
  const { keys } = (await client.call("keyList", {})).response;
  if (keys.length === 0) {
    throw new CommandError(
      ExitStatus.failure,
      `tenant ${tenant} has no data key yet: there is nothing to rotate until its first mount creates one`,
    );
  }
  const newest = keys.reduce((max, { epoch }) => Math.max(max, epoch), FIRST_EPOCH);
  if (isRewrite && newest !== FIRST_EPOCH && newest !== FIRST_NAMESPACE_EPOCH) return { epoch: newest, isNewKey: false };
  const next = KeyRing.newDataKey(kek, nextEpoch({ tenant, kek }, keys));
  await client.call("keyPut", next).catch((error: unknown) => {
    if (!(error instanceof NodeError && error.code === "exists")) throw error;
    throw new CommandError(
      ExitStatus.failure,
      `a concurrent rotation has created epoch ${next.epoch} of tenant ${tenant}: nothing was changed`,
    );
  });
  return { epoch: next.epoch, isNewKey: true };
}

/** Decrypts all keys, so that no epoch is added under a wrong KEK. @throws IntegrityError, CommandError */
export function nextEpoch({ tenant, kek }: Pick<Credentials, "tenant" | "kek">, keys: readonly WrappedKey[]): number {
  using ring = KeyRing.open(kek, keys);
  if (keys.length < KEY_EPOCHS_MAX) return ring.newestEpoch + 1;
  throw new CommandError(ExitStatus.failure, `tenant ${tenant} has ${keys.length} data keys, which is the maximum`);
}
