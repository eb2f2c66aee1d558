/** The CSI Controller service, for the standard sidecars. It checks requests, and storage/ does the work. */
import { KeyedSerial } from "#common/async/serial.ts";
import { AccessMode, type Controller, ControllerCall, type CreateVolumeRequest, type VolumeCapability } from "../grpc/csi_pb.ts";
import type { Handlers } from "../grpc/server.ts";
import { Code, required, StatusError, statusOf } from "../grpc/status.ts";
import { parseAttributes } from "../volumes/attributes.ts";
import { parseHandle } from "../volumes/handle.ts";
import { allowedOptions } from "../volumes/mount-options.ts";
import { InvalidVolume, quoted } from "../volumes/volume-error.ts";
import { volumeNameFor } from "./storage/names.ts";
import { parseParameters, SIDECAR_PREFIX } from "./storage/parameters.ts";
import { type FoundSnapshot, idOf, positionOf, type Snapshots } from "./storage/snapshots.ts";
import { capacityOf, type Volume, type Volumes, type WantedVolume } from "./storage/volumes.ts";

const CALLS = [
  ControllerCall.CREATE_DELETE_VOLUME,
  ControllerCall.CREATE_DELETE_SNAPSHOT,
  ControllerCall.LIST_SNAPSHOTS,
  ControllerCall.EXPAND_VOLUME,
  ControllerCall.SINGLE_NODE_MULTI_WRITER,
];
/** The volume's size for a request without a size, which Kubernetes never sends. */
const DEFAULT_BYTES = 2n ** 30n;
/** Keeps a response below gRPC's 4 MiB. */
const SNAPSHOTS_LISTED_MAX = 8_192;
/** A page's token is this and the last position, so it stays valid when snapshots are deleted. */
const TOKEN_PREFIX = "after:";
/** After these codes, csi-provisioner repeats the call even if the claim is deleted. After any other, it assumes that nothing is left. */
const RESUMED_CODES: readonly Code[] = [Code.unavailable, Code.aborted];

export function controllerService(volumes: Volumes, snapshots: Snapshots, stop: AbortSignal): Handlers<typeof Controller> {
  const creations = new Creations(volumes, stop);
  return {
    controllerGetCapabilities: () => ({ capabilities: CALLS.map((type) => ({ rpc: { type } })) }),

    async createVolume(request, signal) {
      const { id, bytes, attributes } = await creations.create(wantedBy(request), signal);
      const source = request.volumeContentSource === undefined ? {} : { contentSource: request.volumeContentSource };
      return { volume: { volumeId: id, capacityBytes: BigInt(bytes), volumeContext: attributes, ...source } };
    },

    async deleteVolume({ volumeId }) {
      await volumes.delete(required(volumeId, "volume_id"));
      return {};
    },

    async validateVolumeCapabilities({ volumeId, volumeCapabilities, volumeContext, parameters }) {
      required(volumeCapabilities, "volume_capabilities");
      await volumes.requireExisting(required(volumeId, "volume_id"));
      try {
        const isReadOnly = checkCapabilities(volumeCapabilities);
        if (!isReadOnly && parseHandle(volumeId)?.snapshot !== null) return { message: "a snapshot is read-only; use ReadOnlyMany" };
        parseAttributes(volumeContext);
        parseParameters(parameters);
        return { confirmed: { volumeCapabilities, volumeContext, parameters } };
      } catch (error) {
        if (error instanceof InvalidVolume) return { message: error.message };
        throw error;
      }
    },

    async controllerExpandVolume({ volumeId, capacityRange, volumeCapability }) {
      required(volumeId, "volume_id");
      const { requiredBytes = 0n, limitBytes = 0n } = capacityRange ?? {};
      if (requiredBytes === 0n && limitBytes === 0n) required(undefined, "capacity_range");
      if (volumeCapability !== undefined) checkCapabilities([volumeCapability]);
      return { capacityBytes: BigInt(await volumes.expand(volumeId, capacityOf(requiredBytes, limitBytes))) };
    },

    async createSnapshot({ name, sourceVolumeId, parameters }) {
      const unknown = Object.keys(parameters).find((key) => !key.startsWith(SIDECAR_PREFIX));
      if (unknown !== undefined) throw new InvalidVolume(`VolumeSnapshotClass parameter ${quoted(unknown)}: unknown; remove it`);
      return { snapshot: describe(await snapshots.create(required(sourceVolumeId, "source_volume_id"), required(name, "name"))) };
    },

    async deleteSnapshot({ snapshotId }) {
      await snapshots.delete(required(snapshotId, "snapshot_id"));
      return {};
    },

    async listSnapshots({ sourceVolumeId, snapshotId, startingToken, maxEntries }) {
      if (maxEntries < 0) throw new StatusError(Code.invalidArgument, "max_entries is negative");
      if (startingToken !== "" && !startingToken.startsWith(TOKEN_PREFIX))
        throw new StatusError(Code.aborted, `starting_token ${quoted(startingToken)} is not from this driver; list from the start`);
      const all = await snapshots.list({ volumeId: sourceVolumeId, id: snapshotId });
      const rest = all.filter((snapshot) => TOKEN_PREFIX + positionOf(snapshot) > startingToken);
      const page = rest.slice(0, Math.min(maxEntries || SNAPSHOTS_LISTED_MAX, SNAPSHOTS_LISTED_MAX));
      const last = page.length < rest.length ? page.at(-1) : undefined;
      const entries = page.map((snapshot) => ({ snapshot: describe(snapshot) }));
      return { entries, nextToken: last === undefined ? "" : TOKEN_PREFIX + positionOf(last) };
    },
  };
}

/** A copy outlasts many calls of a sidecar, which gives each 10 s. It goes on meanwhile, and a later call gets its outcome. */
class Creations {
  readonly #volumes: Volumes;
  readonly #stop: AbortSignal;
  readonly #queue = new KeyedSerial();
  /** For each volume, the error of a failed copy whose caller had given up. Repeating it could take as long, and never reach a caller. */
  readonly #unreported = new Map<string, StatusError>();

  constructor(volumes: Volumes, stop: AbortSignal) {
    this.#volumes = volumes;
    this.#stop = stop;
  }

  create(wanted: WantedVolume, caller: AbortSignal): Promise<Volume> {
    const { name, source } = wanted;
    return this.#queue.run(name, async () => {
      caller.throwIfAborted();
      const unreported = this.#unreported.get(name);
      if (this.#unreported.delete(name)) throw unreported;
      try {
        return await this.#volumes.create(wanted, { stop: this.#stop });
      } catch (error) {
        const status = statusOf(error);
        // The first error says more than one of the cleanup.
        if (!RESUMED_CODES.includes(status.code)) await this.#volumes.discardDrafts(name).catch(() => undefined);
        if (caller.aborted && source !== "") this.#unreported.set(name, status);
        throw error;
      }
    });
  }
}

function wantedBy({ name, volumeCapabilities, capacityRange, volumeContentSource, parameters }: CreateVolumeRequest): WantedVolume {
  required(name, "name");
  const isReadOnly = checkCapabilities(required(volumeCapabilities, "volume_capabilities"));
  if (volumeContentSource?.volume !== undefined) throw new InvalidVolume("a volume cannot be cloned; create a snapshot, and use that");
  const source = volumeContentSource === undefined ? "" : required(volumeContentSource.snapshot?.snapshotId, "snapshot_id");
  const { requiredBytes = 0n, limitBytes = 0n } = capacityRange ?? {};
  const capacity = capacityOf(requiredBytes === 0n && limitBytes === 0n ? DEFAULT_BYTES : requiredBytes, limitBytes);
  return { name: volumeNameFor(name), capacity, source, isReadOnly, parameters: parseParameters(parameters) };
}

/** Returns whether all are read-only. @throws InvalidVolume */
function checkCapabilities(capabilities: readonly VolumeCapability[]): boolean {
  const modes = capabilities.map(({ mount, accessMode }) => {
    if (mount === undefined) throw new InvalidVolume("a volume is a filesystem, and no block device; use volumeMode Filesystem");
    allowedOptions(mount.mountFlags);
    const mode = accessMode?.mode ?? AccessMode.UNKNOWN;
    if (mode === AccessMode.UNKNOWN || !Object.values<number>(AccessMode).includes(mode))
      throw new InvalidVolume("a volume capability has no known access mode");
    return mode;
  });
  return modes.every((mode) => mode === AccessMode.SINGLE_NODE_READER_ONLY || mode === AccessMode.MULTI_NODE_READER_ONLY);
}

/** CSI writes an unknown size as 0. */
function describe(snapshot: FoundSnapshot) {
  const { namespace, createdMs, bytes } = snapshot;
  const creationTime = { seconds: BigInt(Math.floor(createdMs / 1_000)), nanos: (createdMs % 1_000) * 1_000_000 };
  return { snapshotId: idOf(snapshot), sourceVolumeId: namespace, sizeBytes: BigInt(bytes ?? 0), creationTime, readyToUse: true };
}
