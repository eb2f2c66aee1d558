/** Follows a collection: it lists it, watches it from that version, and lists it again if the API server has forgotten the version. */
import { type Backoff, backoffMs } from "#common/async/backoff.ts";
import { pause } from "#common/async/pause.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { ApiError, type KubernetesApi } from "./api.ts";
import type { KubernetesObject } from "./objects.ts";

/** The server ends a watch after this time, which is below the 5 minutes after which fetch() gives up a silent connection. */
const WATCH_SECONDS = 120;
/** A watch that outlasts WATCH_SECONDS by this much has lost its connection silently. */
const WATCH_LATE_MS = 15_000;
const RETRY: Backoff = { firstMs: 100, maxMs: 15_000 };
const GONE = 410;

type WatchEvent<T> =
  | { readonly type: "ADDED" | "MODIFIED" | "DELETED" | "BOOKMARK"; readonly object: T }
  | { readonly type: "ERROR"; readonly object: { readonly code: number; readonly message: string } };

interface Follower<T> {
  isWanted(object: T): boolean;
  /** Gets the latest state of each wanted object at least once. A deletion can be missed, so use a finalizer where one matters. */
  onObject(object: T): void;
}

/** Resolves after `stop`, and never rejects. */
export async function follow<T extends KubernetesObject>(
  api: KubernetesApi,
  collection: string,
  { isWanted, onObject }: Follower<T>,
  log: Logger,
  stop: AbortSignal,
): Promise<void> {
  let version: string | null = null;
  for (let failures = 0; !stop.aborted; await pause(backoffMs(RETRY, failures), stop)) {
    try {
      if (version === null) {
        const { items, resourceVersion } = await api.list<T>(collection, {}, isWanted);
        for (const object of items) onObject(object);
        version = resourceVersion;
      }
      const query: Record<string, string> = {
        watch: "true",
        resourceVersion: version,
        allowWatchBookmarks: "true",
        timeoutSeconds: `${WATCH_SECONDS}`,
      };
      const signal = AbortSignal.any([stop, AbortSignal.timeout(WATCH_SECONDS * 1_000 + WATCH_LATE_MS)]);
      for await (const event of api.stream<WatchEvent<T>>(collection, query, signal)) {
        if (event.type === "ERROR") throw new ApiError(event.object.code, event.object.message);
        failures = 0;
        version = event.object.metadata.resourceVersion;
        if (event.type !== "BOOKMARK" && isWanted(event.object)) onObject(event.object);
      }
      failures = 0;
    } catch (error) {
      failures++;
      const status = error instanceof ApiError ? error.status : 0;
      // Any error status drops the version, not only "gone": after a restore of etcd, the version is too new.
      if (status !== 0) version = null;
      if (status !== GONE && !stop.aborted) log.warn({ collection }, `${messageOf(error)}; trying again`);
    }
  }
}
