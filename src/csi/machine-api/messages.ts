/**
 * The controller's API for node plugins: JSON in POST requests, over TLS. A plugin shows its pod's service account token, which names its
 * machine. Plugins and controllers of different releases meet during an update, so fields may only be added.
 */
import { z } from "zod";
import { SERIAL_PATTERN } from "#common/protocol/messages/grants.ts";

/** A volume's handle. */
const volume = z.string().min(1).max(1_024);
const objectName = z.string().min(1).max(253);

export const REQUESTS = {
  grant: z.object({ volume, isWritable: z.boolean() }),
  release: z.object({ volume, serial: z.string().toLowerCase().regex(SERIAL_PATTERN) }),
  /** Whether a PersistentVolume may use the machine's mount of its handle. `hasSecret`: that mount has the grant of a Secret. */
  share: z.object({ volume, persistentVolume: objectName.regex(/^[a-z0-9][a-z0-9.-]*$/), hasSecret: z.boolean() }),
  event: z.object({
    about: z.union([z.object({ volume }), z.object({ pod: z.object({ namespace: objectName, name: objectName }) })]),
    type: z.enum(["Normal", "Warning"]),
    reason: z.string().regex(/^[A-Z][A-Za-z]{0,63}$/),
    message: z.string(),
  }),
};

export type MachineCall = keyof typeof REQUESTS;
export type MachineRequest<Call extends MachineCall> = z.output<(typeof REQUESTS)[Call]>;
/** `about.volume` means the machine's pods that use the volume. */
export type MachineEvent = MachineRequest<"event">;

export const CALL_PREFIX = "/v1/";

export interface MachineGrant {
  /** The text of a credentials file. */
  readonly credentials: string;
  readonly serial: string;
  /** Whether the grant allows writes. It is false for a read-only volume, whatever was asked for. */
  readonly isWritable: boolean;
  /** The grant's remaining lifetime. It is a duration, because the machine's clock may differ. */
  readonly lifetimeMs: number;
}
