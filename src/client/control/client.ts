/** The client of the control socket, by which commands query a running mount or staging daemon. */
import { z } from "zod";
import type { Yielded } from "#client/cache/disk/space-sharing.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { isAtLeast } from "#common/process/system/kernel-features.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import {
  ControlError,
  type MountSettings,
  mountSettingsSchema,
  type PoolStatus,
  ProcessTooOld,
  poolStatusSchema,
  type ReleaseReport,
  releaseReportSchema,
  type StageEvent,
  stageEventSchema,
  type stageRequestSchema,
  UNKNOWN_ROUTE,
  type WipeReport,
  wipeReportSchema,
  yieldedSchema,
} from "./control.ts";
import { type MountReport, mountReportSchema } from "./mount-report.ts";
import {
  type FileInfo,
  fileInfoSchema,
  type MountActivity,
  mountActivitySchema,
  type Profile,
  profileSchema,
  type Quota,
  quotaSchema,
} from "./mount-view.ts";
import { type CacheStats, cacheStatsSchema } from "./stats.ts";

/** The process responds within milliseconds unless it hangs. */
const RESPONSE_TIMEOUT_MS = 10_000;

/** A staging daemon first stops its current work. */
const HAND_OVER_TIMEOUT_MS = 30_000;

/** The process evicts for 2 s. Staging waits this long for each round in which another pool's process hangs. */
const YIELD_TIMEOUT_MS = 5_000;

const errorSchema = z.object({ error: z.object({ code: z.string(), message: z.string() }) });

/** The statistics and the activity of every release have this field. */
const versionSchema = z.object({ version: z.string() });

const KNOWN_STAGE_EVENTS: ReadonlySet<unknown> = new Set(stageEventSchema.options.map(({ shape }) => shape.type.value));

/** No response on the socket: its process has exited or hangs. */
export class ControlUnreachable extends Error {
  override readonly name = "ControlUnreachable";
}

/** Parses a response. @throws ControlError, one line, where a release has changed it beyond what the schema allows */
export function understood<S extends z.ZodType>(schema: S, response: unknown): z.output<S> {
  const parsed = schema.safeParse(response);
  if (parsed.success) return parsed.data;
  const field = parsed.error.issues[0]?.path.join(".") || "its body";
  throw new ControlError(
    "conflict",
    `cannot parse the response of its process (${field}); use the kiseki binary of that process's release`,
  );
}

export class ControlClient {
  readonly #path: string;

  /** @param path of the socket; nothing is opened before the first request. */
  constructor(path: string) {
    this.#path = path;
  }

  async stats(): Promise<CacheStats> {
    return await this.#read(cacheStatsSchema.loose(), this.#get("/stats"));
  }

  async metrics(): Promise<string> {
    return await (await this.#get("/metrics")).text();
  }

  async activity(): Promise<MountActivity> {
    return await this.#read(mountActivitySchema, this.#get("/activity"));
  }

  async report(): Promise<MountReport> {
    return await this.#read(mountReportSchema, this.#get("/report"));
  }

  /** Resolves after `ms`. */
  async profile(ms: number, signal: AbortSignal): Promise<Profile> {
    return await this.#read(profileSchema, this.#request(`/profile?ms=${ms}`, { signal }));
  }

  async file(ino: number): Promise<FileInfo> {
    return await this.#read(fileInfoSchema, this.#get(`/file?ino=${ino}`));
  }

  async quota(): Promise<Quota> {
    return await this.#read(quotaSchema, this.#get("/quota"));
  }

  async status(): Promise<PoolStatus> {
    return await this.#read(poolStatusSchema, this.#get("/status"));
  }

  /** Resolves when the caches are overwritten. There is no timeout. */
  async wipe(signal?: AbortSignal): Promise<WipeReport> {
    return await this.#read(wipeReportSchema, this.#post("/wipe", {}, signal));
  }

  async release(what: { path: string } | { all: true }, signal?: AbortSignal): Promise<ReleaseReport> {
    return await this.#read(releaseReportSchema, this.#post("/release", what, signal));
  }

  async yieldSpace(bytes: number): Promise<Yielded> {
    return await this.#read(yieldedSchema, this.#post("/yield", { bytes }, AbortSignal.timeout(YIELD_TIMEOUT_MS)));
  }

  async settings(): Promise<MountSettings> {
    return await this.#read(mountSettingsSchema, this.#get("/settings"));
  }

  /** See client/daemon/upgrade/handover-messages.ts. */
  async succeed(request: object, signal: AbortSignal): Promise<unknown> {
    return await (await this.#post("/succession", request, signal)).json();
  }

  /** The lock's owner sends it to `socket`, a name in the pool's directory, before this resolves. */
  async handOver(socket: string): Promise<unknown> {
    return await (await this.#post("/handover", { socket }, AbortSignal.timeout(HAND_OVER_TIMEOUT_MS))).json();
  }

  /** Stages; aborting `signal`, or leaving the loop, cancels it. The last event is "done" or "failed". */
  async *stage(request: z.input<typeof stageRequestSchema>, signal: AbortSignal, warms = false): AsyncGenerator<StageEvent> {
    const response = await this.#post(warms ? "/warmup" : "/stage", request, signal);
    if (response.body === null) return;
    const decoder = new TextDecoder();
    let rest = "";
    for await (const part of this.#parts(response.body, signal)) {
      const lines = (rest + decoder.decode(part, { stream: true })).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) {
        const event = JSON.parse(line) as { type?: unknown };
        if (KNOWN_STAGE_EVENTS.has(event.type)) yield understood(stageEventSchema, event);
      }
    }
  }

  async #read<S extends z.ZodType>(schema: S, response: Promise<Response>): Promise<z.output<S>> {
    const body: unknown = await (await response).json();
    const version = versionSchema.safeParse(body).data?.version;
    if (version !== undefined && !isAtLeast(version, OLDEST_RELEASE)) throw new ProcessTooOld(version);
    return understood(schema, body);
  }

  async *#parts(body: ReadableStream<Uint8Array>, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    try {
      yield* body;
    } catch (error) {
      if (signal.aborted) throw error;
      throw new ControlUnreachable(`${this.#path}: the connection was lost`, { cause: error });
    }
  }

  #get(path: string): Promise<Response> {
    return this.#request(path, { signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) });
  }

  #post(path: string, body: object, signal?: AbortSignal): Promise<Response> {
    return this.#request(path, {
      method: "POST",
      body: JSON.stringify(body),
      // Disables Bun's default timeout of five minutes.
      timeout: false,
      ...(signal === undefined ? {} : { signal }),
    });
  }

  async #request(path: string, init: BunFetchRequestInit): Promise<Response> {
    let response: Response;
    try {
      // The short path names another socket next time, so its connection must not be reused.
      response = await withSocketPath(this.#path, (unix) => fetch(`http://kiseki${path}`, { ...init, unix, keepalive: false }));
    } catch (error) {
      if (init.signal?.aborted === true && init.signal.reason?.name !== "TimeoutError") throw error;
      throw new ControlUnreachable(`${this.#path}: no response on the control socket`, { cause: error });
    }
    if (response.ok) return response;
    const parsed = errorSchema.safeParse(await response.json().catch(() => null));
    if (!parsed.success) throw new Error(`${this.#path}: unexpected HTTP status ${response.status}`);
    const { code, message } = parsed.data.error;
    if (code === "not_found" && message === UNKNOWN_ROUTE) throw new ProcessTooOld();
    if (code === "bad_request" || code === "not_found" || code === "conflict" || code === "unavailable")
      throw new ControlError(code, message);
    throw new Error(message);
  }
}
