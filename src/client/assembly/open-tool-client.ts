/** A client without a mount or caches, for commands that scan a tenant's data concurrently with mounts. */

import type { Credentials } from "#client/crypto/credentials.ts";
import { type ClientConfig, COMMAND_WAIT } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import type { Address } from "#common/protocol/address.ts";
import { NO_FABRIC_OPTIONS } from "#common/protocol/fabric/options.ts";
import { type Client, openClient } from "./open-client.ts";

/** The time for two attempts, for a busy machine. */
const TOOL_CONNECT_TIMEOUT_MS = 15_000;

export interface ToolClientOptions {
  readonly dataAddresses: readonly Address[];
  /** The credentials, whose KEK is overwritten. */
  readonly credentials: Credentials;
  readonly log: Logger;
  /** The memory for chunks in transfer. */
  readonly memoryBytes: number;
}

/** @throws TransportError, NodeError, IntegrityError */
export async function openToolClient(options: ToolClientOptions): Promise<Client> {
  const { credentials, log } = options;
  return await openClient({ config: toolConfig(options), credentials, log }, { kind: "stage", mountpoint: null });
}

/** All namespaces over TLS, without caches. openFilesystem takes it too. */
export function toolConfig({ dataAddresses, credentials, memoryBytes }: ToolClientOptions): ClientConfig {
  return {
    dataAddresses,
    tenant: credentials.tenant,
    namespaces: "all",
    snapshot: null,
    credentialsPath: null,
    credentialsCommand: null,
    passphrase: null,
    cacheMode: "bypass",
    cacheDir: "",
    cacheL1MaxBytes: memoryBytes,
    cacheL2MaxBytes: 0,
    cacheDirMaxBytes: null,
    cacheEncryption: null,
    cachePoolId: null,
    transferWorkers: null,
    transport: "tcp",
    fabricInterface: null,
    fabricOptions: NO_FABRIC_OPTIONS,
    workload: null,
    metaTtlMs: null,
    attrTimeoutMs: null,
    entryTimeoutMs: null,
    connectTimeoutMs: TOOL_CONNECT_TIMEOUT_MS,
    waitMode: COMMAND_WAIT,
    logLevel: "warn",
    logFile: null,
  };
}
