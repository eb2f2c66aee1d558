/**
 * Assembles `kiseki csi controller`, the only part of the driver that has the tenant's keys. It keeps no state of its own: the storage
 * nodes and the Kubernetes API have it all, so any number of controllers can run, and each can be killed at any time.
 *
 *   storage/       volumes and snapshots on the storage nodes
 *   service.ts     CSI calls from sidecars, on storage/
 *   provisioning/  claims from the Kubernetes API, on storage/
 *   machines/      grants and events for the node plugins
 *
 * Built-in provisioning treats the rarer fields as follows. A refusal is the event ProvisioningFailed.
 * - Refused: a claim's volumeAttributesClassName (on a bound claim with VolumeModifyFailed), selector and volumeMode: Block; a claim as
 *   dataSource; a source in another namespace; a VolumeSnapshot that is being deleted, unless the copy has started; any parameter
 *   csi.storage.k8s.io/... but fstype.
 * - Without effect: a claim's resources.limits, and a class's csi.storage.k8s.io/fstype.
 * - Another custom resource as dataSourceRef is left to its populator.
 * - A class's allowedTopologies becomes the PersistentVolume's nodeAffinity.
 * - The policy Delete on a static PersistentVolume deletes nothing, and gives the event VolumeFailedDelete.
 */
import { once } from "node:events";
import { certificateEnd, watchExpiry } from "#client/assembly/keys/certificate-expiry.ts";
import { KeyedSerial } from "#common/async/serial.ts";
import type { Logger } from "#common/log.ts";
import type { Address } from "#common/protocol/address.ts";
import { Controller } from "../grpc/csi_pb.ts";
import { DRIVER_NAME, identityRoutes } from "../grpc/identity.ts";
import { routesOf, serveGrpc } from "../grpc/server.ts";
import { KubernetesApi } from "../kubernetes/api.ts";
import { Events } from "../kubernetes/events.ts";
import { Election } from "../kubernetes/leader.ts";
import { serveHttp, serveHttps, type TlsFiles } from "./http-servers.ts";
import type { ServiceAccount } from "./machines/authenticate.ts";
import { respondToMachine } from "./machines/machine-api.ts";
import { type GrantTimes, MachineGrants } from "./machines/machine-grants.ts";
import { VolumeUse } from "./machines/volume-use.ts";
import { Monitoring } from "./monitoring.ts";
import { provision } from "./provisioning/provisioner.ts";
import { controllerService } from "./service.ts";
import { Copies } from "./storage/copies.ts";
import { Snapshots } from "./storage/snapshots.ts";
import { Tenant } from "./storage/tenant.ts";
import { Volumes } from "./storage/volumes.ts";

const LEASE_NAME = "kiseki-csi-controller";
/** How often the issuer is reread, for the warning and the metric of its expiry. The kubelet updates a Secret about as often. */
const ISSUER_REREAD_MS = 60_000;

export interface MachineApiSettings extends TlsFiles, GrantTimes {
  readonly address: Address;
  readonly plugin: ServiceAccount;
}

export interface ControllerSettings {
  readonly dataAddresses: readonly Address[];
  /** An issuer's file. */
  readonly credentialsPath: string;
  readonly socket: string | null;
  readonly machineApi: MachineApiSettings | null;
  readonly provisions: boolean;
  readonly metricsAddress: Address | null;
  readonly keepDeletedMs: number;
  readonly serviceAccountDirectory: string;
  /** This controller's name in the leader election. */
  readonly identity: string;
  /** Formats a size for the progress of a copy. */
  readonly formatBytes: (bytes: number) => string;
}

/** Resolves after `stop`, when the requests in progress have ended. It starts without a storage node. @throws CommandError, CredentialsError */
export async function runController(settings: ControllerSettings, log: Logger, stop: AbortSignal): Promise<void> {
  const { socket, machineApi, provisions, metricsAddress } = settings;
  const api = machineApi !== null || provisions ? KubernetesApi.inCluster(settings.serviceAccountDirectory) : null;
  const tenant = new Tenant(settings.dataAddresses, settings.credentialsPath);
  let issuer = await tenant.identity();
  const [queue, copies, monitoring] = [new KeyedSerial(), new Copies(tenant, settings.formatBytes, log), new Monitoring()];
  const volumes = new Volumes({ tenant, copies, queue, keepSeconds: Math.ceil(settings.keepDeletedMs / 1_000), log });

  await using servers = new AsyncDisposableStack();
  // No grant outlasts the issuer, so its expiry would cut off all volumes at once.
  const reread = async (): Promise<void> => {
    issuer = await tenant.identity().catch(() => issuer);
  };
  servers.adopt(setInterval(reread, ISSUER_REREAD_MS), clearInterval);
  servers.defer(watchExpiry(() => issuer, log));
  if (socket !== null) {
    const routes = routesOf(Controller, controllerService(volumes, new Snapshots(tenant, queue), stop));
    servers.adopt(await serveGrpc(socket, [...identityRoutes(), ...routes], log, monitoring.onCall), (server) => server.close());
  }
  const cluster = api === null ? null : joinCluster(settings, { api, tenant, volumes, monitoring, log }, servers);
  if (metricsAddress !== null) {
    const state = () => ({
      isReady: !stop.aborted,
      isLeader: cluster?.election.isLeader ?? false,
      issuerEnd: certificateEnd(issuer.cert),
      copies: copies.count,
      revokedGrants: cluster?.grants?.revoked ?? 0,
    });
    servers.use(serveHttp(metricsAddress, (request) => monitoring.respond(request, state())));
  }
  log.info({ socket, provisions, servesMachines: machineApi !== null }, "the controller is ready");
  if (cluster !== null) await cluster.election.run(cluster.lead, stop);
  else if (!stop.aborted) await once(stop, "abort");
}

interface ClusterParts {
  readonly api: KubernetesApi;
  readonly tenant: Tenant;
  readonly volumes: Volumes;
  readonly monitoring: Monitoring;
  readonly log: Logger;
}

/** Every controller serves machines. `lead` starts the work that one is enough for. */
function joinCluster(
  { machineApi, provisions, identity }: ControllerSettings,
  { api, tenant, volumes, monitoring: { measure }, log }: ClusterParts,
  servers: AsyncDisposableStack,
): { election: Election; grants: MachineGrants | null; lead(termEnd: AbortSignal): void } {
  const events = new Events(api, DRIVER_NAME, log);
  let grants: MachineGrants | null = null;
  if (machineApi !== null) {
    const { address, plugin, lifetimeMs, revokeAfterMs } = machineApi;
    const use = new VolumeUse(api);
    grants = new MachineGrants({ api, tenant, use, lifetimeMs, revokeAfterMs, log });
    const parts = { api, plugin, use, grants, events, log, measure };
    servers.use(serveHttps(address, machineApi, (request) => respondToMachine(parts, request), log));
  }
  const lead = (termEnd: AbortSignal): void => {
    void provision({ api, events, volumes, log, measure }, provisions, termEnd);
    void grants?.sweep(termEnd);
  };
  return { election: new Election(api, LEASE_NAME, identity, log), grants, lead };
}
