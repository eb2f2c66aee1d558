/** Records Kubernetes events. An object has one event for each reason, which repeats and progress update, so etcd does not fill. */
import { createHash } from "node:crypto";
import { GenerationCache } from "#client/crypto/generation-cache.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { isConflict, type KubernetesApi } from "./api.ts";
import { type Metadata, pathOf } from "./objects.ts";

/** The API's limit for the note of an event. */
const MESSAGE_MAX_LENGTH = 1_024;
/** Leaves space for a suffix within the 253 characters of a name. */
const NAME_PREFIX_LENGTH = 200;
const COUNTS_MAX = 4_096;

export interface Notice {
  readonly type: "Normal" | "Warning";
  readonly reason: string;
  readonly message: string;
}

export class Events {
  readonly #api: KubernetesApi;
  readonly #component: string;
  readonly #log: Logger;
  readonly #counts = new GenerationCache<string, number>(COUNTS_MAX);

  constructor(api: KubernetesApi, component: string, log: Logger) {
    this.#api = api;
    this.#component = component;
    this.#log = log;
  }

  /** Never rejects: no work depends on an event. `host`: the machine that reports it. */
  async record(kind: "Pod" | "PersistentVolume" | "PersistentVolumeClaim", about: Metadata, notice: Notice, host?: string): Promise<void> {
    const { type, reason } = notice;
    const suffix = createHash("sha256").update(`${about.uid} ${reason}`).digest("hex").slice(0, 16);
    const name = `${about.name.slice(0, NAME_PREFIX_LENGTH).replace(/[.-]+$/, "")}.${suffix}`;
    const { namespace = "default" } = about;
    const count = (this.#counts.get(name) ?? 0) + 1;
    this.#counts.set(name, count);
    const now = new Date().toISOString();
    const latest = { type, message: notice.message.slice(0, MESSAGE_MAX_LENGTH), count, lastTimestamp: now };
    try {
      await this.#api
        .create(pathOf("events", { namespace }), {
          metadata: { name },
          involvedObject: { apiVersion: "v1", kind, namespace: about.namespace, name: about.name, uid: about.uid },
          source: { component: this.#component, host },
          reason,
          firstTimestamp: now,
          ...latest,
        })
        .catch((error: unknown) =>
          isConflict(error) ? this.#api.patch(pathOf("events", { namespace, name }), latest) : Promise.reject(error),
        );
    } catch (error) {
      this.#log.warn({ kind, name: about.name, reason }, `an event was not recorded: ${messageOf(error)}`);
    }
  }
}
