/** Events on a volume's pods. The plugin has no rights in the Kubernetes API, so the controller creates them. */

import { KeyedSerial } from "#common/async/serial.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import type { ControllerClient } from "../machine-api/client.ts";
import type { Pod, VolumeRecord } from "./records.ts";

const TYPES = {
  Staging: "Normal",
  Staged: "Normal",
  FlushFailed: "Warning",
  FsGroupNotApplied: "Warning",
  GrantNotRenewed: "Warning",
  MountLost: "Warning",
} as const;

export class Events {
  readonly #controller: ControllerClient | null;
  readonly #log: Logger;
  /** Keeps a volume's events in order. */
  readonly #queues = new KeyedSerial();

  constructor(controller: ControllerClient | null, log: Logger) {
    this.#controller = controller;
    this.#log = log;
  }

  /** Logs the event, and sends it in the background. @param pod null: all pods of this machine that use the volume */
  send({ id, pod: own }: VolumeRecord, reason: keyof typeof TYPES, message: string, pod: Pod | null = own): void {
    const type = TYPES[reason];
    this.#log[type === "Normal" ? "info" : "warn"]({ volume: id, reason }, message);
    const event = { about: pod === null ? { volume: id } : { pod }, type, reason, message };
    this.#queues
      .run(id, async () => await this.#controller?.event(event))
      .catch((error: unknown) => this.#log.warn({ volume: id, reason }, `the event was not delivered: ${messageOf(error)}`));
  }
}
