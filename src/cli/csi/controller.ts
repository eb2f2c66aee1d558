/** Implements `kiseki csi controller`. */
import { randomBytes } from "node:crypto";
import { hostname } from "node:os";
import { resolve } from "node:path";
import { ConfigError } from "#common/config/config-error.ts";
import { DAY_MS, parseDuration, SECOND_MS } from "#common/config/syntax/units.ts";
import { createLogger } from "#common/log.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { type Address, parseAddress, requireAddress } from "#common/protocol/address.ts";
import { type MachineApiSettings, runController } from "#csi/controller/controller.ts";
import { SERVICE_ACCOUNT_DIRECTORY } from "#csi/kubernetes/api.ts";
import { nodeAddresses } from "../shared/connect/with-node.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";

/** The longest retention of a deleted volume, as for `namespace delete --keep`. */
const KEEP_MAX_DAYS = 3_650;
/** A grant's times are limited because timers end at 24 days. */
const GRANT_TIME_MAX_DAYS = 21;

interface ControllerOptions {
  readonly dataAddr: string;
  readonly credentials: string;
  readonly provision?: boolean;
  readonly socket?: string;
  readonly listen?: string;
  readonly tlsCert?: string;
  readonly tlsKey?: string;
  readonly pluginAccount?: string;
  readonly grantLifetime: string;
  readonly revokeAfter: string;
  readonly keepDeleted: string;
  readonly metrics?: string;
  readonly serviceAccountDir?: string;
  readonly logLevel: "debug" | "info" | "warn" | "error";
}

function durationMs(flag: string, text: string, minSeconds: number, maxDays: number): number {
  const ms = parseDuration(text, null);
  if (ms !== null && ms >= minSeconds * SECOND_MS && ms <= maxDays * DAY_MS) return ms;
  throw new ConfigError(`${flag} ${text}: expected a time with a unit, from ${minSeconds}s to ${maxDays}d, such as 12h`);
}

function addressOf(flag: string, text: string): Address {
  const address = parseAddress(text);
  if (address !== null && address.port !== 0) return address;
  throw new ConfigError(`${flag} ${text}: expected HOST:PORT, such as 0.0.0.0:9443 or [::]:9443`);
}

function machineApiOf(options: ControllerOptions): MachineApiSettings | null {
  const { listen, tlsCert: certFile, tlsKey: keyFile, pluginAccount } = options;
  const lifetimeMs = durationMs("--grant-lifetime", options.grantLifetime, 1, GRANT_TIME_MAX_DAYS);
  const revokeAfterMs = durationMs("--revoke-after", options.revokeAfter, 1, GRANT_TIME_MAX_DAYS);
  if ([listen, certFile, keyFile, pluginAccount].every((value) => value === undefined)) return null;
  if (listen === undefined || certFile === undefined || keyFile === undefined || pluginAccount === undefined)
    throw new UsageError("give --listen, --tls-cert, --tls-key and --plugin-account together");
  const [, namespace, name] = /^([a-z0-9-]+)\/([a-z0-9.-]+)$/.exec(pluginAccount) ?? [];
  if (namespace === undefined || name === undefined)
    throw new ConfigError(`--plugin-account ${pluginAccount}: expected the service account as NAMESPACE/NAME`);
  return { address: addressOf("--listen", listen), certFile, keyFile, plugin: { namespace, name }, lifetimeMs, revokeAfterMs };
}

/** @throws ConfigError, CommandError, CredentialsError */
export async function controllerCommand(options: ControllerOptions): Promise<never> {
  const { socket, provision: provisions = false, metrics } = options;
  const machineApi = machineApiOf(options);
  if (socket === undefined && machineApi === null && !provisions) throw new UsageError("give --provision, --socket or --listen");
  const settings = {
    dataAddresses: nodeAddresses(options.dataAddr).map(requireAddress),
    credentialsPath: options.credentials,
    socket: socket === undefined ? null : resolve(socket),
    machineApi,
    provisions,
    metricsAddress: metrics === undefined ? null : addressOf("--metrics", metrics),
    keepDeletedMs: durationMs("--keep-deleted", options.keepDeleted, 0, KEEP_MAX_DAYS),
    serviceAccountDirectory: options.serviceAccountDir ?? SERVICE_ACCOUNT_DIRECTORY,
    // Pods on the host's network share its name.
    identity: process.env.POD_NAME || `${hostname()}-${randomBytes(4).toString("hex")}`,
    formatBytes: humanBytes,
  };
  await runController(settings, createLogger(options.logLevel), untilStopped());
  // Any step that still runs can be repeated by the next controller.
  process.exit(0);
}
