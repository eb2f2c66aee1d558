/**
 * Gives a storage node in Kubernetes its CA and its tenant, and stores the tenant's issuer file in a Secret. It runs before every start of the
 * node. It may only create Secrets, and writes no tenant key to a disk, so the node's machine cannot get the key later.
 */
import { existsSync } from "node:fs";
import { hostname } from "node:os";
import { issuerFile, makeCredentials } from "#client/crypto/credentials.ts";
import { createTenant, ensureCluster, listTenants, renewTenant } from "#common/pki/cluster.ts";
import { createIssuer } from "#common/pki/issuers.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { isConflict, type KubernetesApi } from "../kubernetes/api.ts";

/** The issuer is valid for as long as a tenant's certificate. Nothing renews the issuer, because nothing here can read it. */
const VALIDITY_DAYS = 3650;
const DAY_MS = 86_400_000;
const ISSUER_LABEL = "kubernetes";

type Api = Pick<KubernetesApi, "namespace" | "create">;

export interface FirstStart {
  /** The node's pki directory. */
  readonly pki: string;
  /** Whether a node has ever started on this data directory. */
  readonly hasServed: boolean;
  readonly tenant: string;
  readonly secret: string;
}

/**
 * The state of the tenant's Secret. "missing": the tenant may have data, and its Secret is gone. New credentials could not decrypt that
 * data, so there are none.
 */
export type SecretState = "created" | "exists" | "missing";

function createSecret(api: Api, name: string, stringData: Record<string, string>, query = ""): Promise<unknown> {
  return api.create(`/api/v1/namespaces/${api.namespace}/secrets${query}`, { metadata: { name }, stringData });
}

async function hasSecret(api: Api, name: string): Promise<boolean> {
  try {
    await createSecret(api, name, {}, "?dryRun=All");
    return false;
  } catch (error) {
    if (isConflict(error)) return true;
    throw error;
  }
}

/** Can be repeated after a failure at any point. @throws CommandError, PkiError */
export async function ensureCredentials(api: Api, { pki, hasServed, tenant, secret }: FirstStart): Promise<SecretState> {
  const isRecorded = existsSync(pki) && listTenants(pki).some((record) => record.tenant === tenant);
  if (await hasSecret(api, secret)) {
    if (isRecorded) return "exists";
    throw new CommandError(
      ExitStatus.failure,
      `the Secret ${secret} exists, but ${pki} has no tenant ${tenant}; give the node its earlier disk and tenant, or name a new Secret to start without the data`,
    );
  }
  if (isRecorded && hasServed) return "missing";

  await ensureCluster(pki, hostname());
  // A tenant that is recorded here is from an attempt that failed before the Secret, and has no data.
  const identity = await (isRecorded ? renewTenant : createTenant)(pki, tenant, VALIDITY_DAYS);
  identity.record();
  const issuer = await createIssuer(pki, tenant, ISSUER_LABEL, VALIDITY_DAYS * DAY_MS);
  issuer.record();
  await createSecret(api, secret, { "issuer.json": `${JSON.stringify(issuerFile(await makeCredentials(identity), issuer), null, 2)}\n` });
  return "created";
}
