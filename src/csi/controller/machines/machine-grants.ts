/**
 * Issues and revokes the grants of machines. A grant's label names the Kubernetes cluster, the volume and the machine, and the storage
 * nodes keep the list of grants. So any controller can continue what another began.
 */
import { listGrants, revokeGrants } from "#client/admin/grants.ts";
import { issueGrant } from "#client/admin/issue-grant.ts";
import { pause } from "#common/async/pause.ts";
import { KeyedSerial } from "#common/async/serial.ts";
import type { Logger } from "#common/log.ts";
import type { ListedGrant } from "#common/protocol/messages.ts";
import { Code, StatusError, statusOf } from "../../grpc/status.ts";
import { ApiError, type KubernetesApi } from "../../kubernetes/api.ts";
import { type KubernetesObject, pathOf } from "../../kubernetes/objects.ts";
import type { MachineGrant, MachineRequest } from "../../machine-api/messages.ts";
import { requireHandle } from "../../volumes/handle.ts";
import { quoted } from "../../volumes/volume-error.ts";
import { digest } from "../storage/names.ts";
import { findSnapshot, noSuchSnapshot, noSuchVolume } from "../storage/snapshots.ts";
import { ignoreNotFound, type Session, type Tenant } from "../storage/tenant.ts";
import { hasFinished, type Use, type VolumeUse } from "./volume-use.ts";

const VOLUME_DIGITS = 24;
/** What the other parts leave of a label's 128 characters. */
const MACHINE_MAX_LENGTH = 90;
const SWEEPS_PER_GRACE = 4;

export interface GrantTimes {
  readonly lifetimeMs: number;
  /** A grant outlasts its pods by this long, in which the machine flushes and releases it. */
  readonly revokeAfterMs: number;
}

interface MachineGrantsParts extends GrantTimes {
  readonly api: KubernetesApi;
  readonly tenant: Tenant;
  readonly use: VolumeUse;
  readonly log: Logger;
}

function isValid({ isRevoked, expiresMs }: ListedGrant): boolean {
  return !isRevoked && expiresMs > Date.now();
}

export class MachineGrants {
  /** Counts revoked grants. */
  revoked = 0;
  readonly #parts: MachineGrantsParts;
  /** Serializes grants by namespace. A namespace's first grant scans it, which the pods of a job would otherwise all do at once. */
  readonly #queue = new KeyedSerial();
  #prefix: string | null = null;

  constructor(parts: MachineGrantsParts) {
    this.#parts = parts;
  }

  /** @throws StatusError, InvalidVolume, ApiError, and the errors of Tenant.use */
  async issue(machine: string, request: MachineRequest<"grant">, caller: AbortSignal): Promise<MachineGrant> {
    const { tenant, use, lifetimeMs, log } = this.#parts;
    const { volume } = request;
    const { namespace: name, snapshot } = requireHandle(volume);
    const label = labelOf(await this.#labelPrefix(), volume, machine);
    const suffices = ({ pod, isWritable }: Use): boolean => !hasFinished(pod) && (isWritable || !request.isWritable);
    const all = await use.onMachine(machine, volume, (found) => found.some(suffices));
    const unfinished = all.filter(({ pod }) => !hasFinished(pod));
    const uses = unfinished.length === 0 && all.length > 0 && (await this.#awaitsRenewal(label)) ? all : unfinished;
    if (uses.length === 0) throw unusedVolume(machine, volume);
    const isWritable = request.isWritable && uses.some((one) => one.isWritable);
    const { file, grant } = await this.#queue.run(name, () => {
      caller.throwIfAborted();
      return tenant.use(async (session) => {
        if (snapshot !== null && (await findSnapshot(session, volume)) === null) throw noSuchSnapshot(`${name}@${snapshot}`);
        const wanted = { namespaces: [{ name, isWritable, snapshot: snapshot ?? "" }], label, lifetimeMs };
        return (await issueGrant(session.node, session.credentials, wanted).catch(ignoreNotFound)) ?? Promise.reject(noSuchVolume(volume));
      });
    });
    const { serial, createdMs, expiresMs } = grant;
    log.info({ machine, volume, serial, isWritable }, "issued a grant");
    return { credentials: JSON.stringify(file), serial, isWritable, lifetimeMs: expiresMs - createdMs };
  }

  /**
   * The machine's latest grant is old, and was never revoked. Its pods have finished, but it may have data that it could not flush during
   * an outage. A young grant is not renewed, or a machine could stay ahead of the sweep for as long as a finished pod exists.
   */
  async #awaitsRenewal(label: string): Promise<boolean> {
    const grants = await this.#parts.tenant.use(({ node }) => listGrants(node, label));
    const latest = grants.sort((a, b) => a.createdMs - b.createdMs).at(-1);
    return latest?.isRevoked === false && Date.now() - latest.createdMs > (latest.expiresMs - latest.createdMs) / 3;
  }

  /**
   * Revokes a machine's grants for a volume. It needs no pod or volume, which may be gone. Later grants stay, because a delayed request
   * must not cut off the next mount.
   */
  async release(machine: string, { volume, serial }: MachineRequest<"release">): Promise<void> {
    const label = labelOf(await this.#labelPrefix(), volume, machine);
    await this.#parts.tenant.use(async (session) => {
      const grants = await listGrants(session.node, label);
      const untilMs = grants.find((grant) => grant.serial === serial)?.createdMs ?? 0;
      const ended = grants.filter((grant) => isValid(grant) && grant.createdMs <= untilMs);
      await this.#revoke(session, ended, "the machine has released the volume");
    });
  }

  /** Revokes the grants that no machine releases: after its crash, or while no controller ran. Resolves after `stop`, and never rejects. */
  async sweep(stop: AbortSignal): Promise<void> {
    const { revokeAfterMs, log } = this.#parts;
    for (let unused = new Map<string, number>(); !stop.aborted; await pause(revokeAfterMs / SWEEPS_PER_GRACE, stop)) {
      unused = await this.#sweepOnce(unused).catch((error: unknown) => {
        log.warn({}, `unused grants were not revoked: ${statusOf(error).message}`);
        // During an outage no machine can flush, so the time starts again.
        return new Map();
      });
    }
  }

  /** `before` and the result: by serial number, the performance.now() since which a grant has had no pod. */
  async #sweepOnce(before: ReadonlyMap<string, number>): Promise<Map<string, number>> {
    const { tenant, use, revokeAfterMs } = this.#parts;
    const prefix = await this.#labelPrefix();
    // Before the pods are read, so that each listed grant's pod is seen.
    const listed = await tenant.use(({ node }) => listGrants(node));
    const grants = listed.filter((grant) => grant.label.startsWith(prefix) && isValid(grant));
    const volumes = new Set(grants.map(({ label }) => label.slice(prefix.length, prefix.length + VOLUME_DIGITS)));
    const used = new Set<string>();
    const hasGrants = (handle: string): boolean => volumes.has(digest(handle, VOLUME_DIGITS));
    if (grants.length > 0) await use.scan(hasGrants, (handle, machine) => used.add(labelOf(prefix, handle, machine)));
    const nowMs = performance.now();
    const unused = grants.filter(({ label }) => !used.has(label));
    const due = unused.filter(({ serial }) => nowMs - (before.get(serial) ?? nowMs) >= revokeAfterMs);
    if (due.length > 0) await tenant.use((session) => this.#revoke(session, due, "no pod on the machine uses the volume"));
    return new Map(unused.map(({ serial }) => [serial, before.get(serial) ?? nowMs]));
  }

  async #revoke({ node }: Session, grants: readonly ListedGrant[], reason: string): Promise<void> {
    const serials = grants.map(({ serial }) => serial);
    await revokeGrants(node, serials);
    this.revoked += grants.length;
    for (const { serial, label } of grants) this.#parts.log.info({ serial, label }, `revoked a grant: ${reason}`);
  }

  /** Several Kubernetes clusters can share a tenant. The UID of kube-system is the usual name for a cluster. */
  async #labelPrefix(): Promise<string> {
    if (this.#prefix !== null) return this.#prefix;
    const system = await this.#parts.api.get<KubernetesObject>(pathOf("namespaces", { name: "kube-system" }));
    if (system === null) throw new ApiError(0, "the Kubernetes namespace kube-system does not exist yet");
    this.#prefix = `csi:${digest(system.metadata.uid, 8)}:`;
    return this.#prefix;
  }
}

function labelOf(prefix: string, volume: string, machine: string): string {
  const name = machine.length <= MACHINE_MAX_LENGTH ? machine : `${machine.slice(0, MACHINE_MAX_LENGTH - 33)}=${digest(machine, 32)}`;
  return `${prefix}${digest(volume, VOLUME_DIGITS)}:${name}`;
}

/** The refusal is the same for a volume that does not exist, so a machine learns nothing about others. */
export function unusedVolume(machine: string, volume: string): StatusError {
  return new StatusError(Code.permissionDenied, `no pod on machine ${machine} uses volume ${quoted(volume).slice(1, -1)}`);
}
