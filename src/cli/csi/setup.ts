/** Implements `kiseki csi setup`. */
import { existsSync, mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { KubernetesApi, SERVICE_ACCOUNT_DIRECTORY } from "#csi/kubernetes/api.ts";
import { ensureCredentials } from "#csi/setup/first-start.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { checkTenantName } from "../shared/options/tenant-name.ts";

export interface SetupOptions {
  readonly dataDir: string;
  readonly tenant: string;
  readonly secret: string;
}

/** @throws CommandError */
export async function runSetup({ dataDir, tenant, secret }: SetupOptions): Promise<void> {
  checkTenantName(tenant);
  const api = KubernetesApi.inCluster(SERVICE_ACCOUNT_DIRECTORY);
  const { path, pki, database } = new DataDirectory(resolve(dataDir));
  mkdirSync(path, { recursive: true, mode: 0o700 });
  const state = await ensureCredentials(api, { pki, hasServed: existsSync(database), tenant, secret });
  // The node may still start, because mounts with their own credentials need it.
  if (state === "missing")
    process.stderr.write(`kiseki: warning: the Secret ${secret} of tenant ${tenant} is gone; create it from your copy\n`);
  else process.stdout.write(`kiseki: the Secret ${secret} has the only key to the data of tenant ${tenant}; keep a copy\n`);
}
