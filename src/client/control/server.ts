/**
 * The HTTP server on the control socket of a mount or staging daemon. It runs on the request loop's thread, so handlers must take
 * microseconds or be asynchronous. The kernel enforces access: connecting needs write permission on the socket and access to its directory,
 * which only the owner and root have.
 */

import { chmodSync, rmSync, statSync } from "node:fs";
import { rm, stat } from "node:fs/promises";
import type { Server } from "bun";
import { z } from "zod";
import { StagingError } from "#client/cache/disk/staging-error.ts";
import { type StageProgress, StagingRefusal } from "#client/staging/reports.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import {
  ControlError,
  type ControlTarget,
  handOverRequestSchema,
  type PoolStatus,
  type ReleaseReport,
  releaseRequestSchema,
  type StageControlOptions,
  type StageEvent,
  type StagingControl,
  stageRequestSchema,
  UNKNOWN_ROUTE,
  yieldRequestSchema,
} from "./control.ts";
import { type MountView, PROFILE_MAX_MS } from "./mount-view.ts";

/** A request names a path (4 KiB) and little else. */
const BODY_BYTES_MAX = 16 * 1024;
/** Idle timeout of a connection. Time spent in a handler does not count. */
const IDLE_SECONDS = 30;
/** Progress is sent at this interval even if unchanged: Bun 1.4.5 closes a response that is idle for 10 s, despite timeout(). */
const PROGRESS_INTERVAL_MS = 250;

const STATUS_OF_CODE = { bad_request: 400, not_found: 404, conflict: 409, unavailable: 503 } as const;

export interface ControlServerOptions {
  readonly log: Logger;
  /** Maps a failure to its user message and exit status. */
  readonly describe: (error: unknown) => { readonly message: string; readonly exitStatus: number };
}

export interface ControlServer {
  /** Aborts running requests, and removes the socket. */
  close(): Promise<void>;
}

const REMOVAL_TIMEOUT_MS = 2_000;

/**
 * Serves `target` on a socket at `path`, mode 0600. Replaces a stale socket, so the caller must hold the directory's lock.
 * @throws Error if it cannot listen
 */
export function serveControl(path: string, target: ControlTarget, { log, describe }: ControlServerOptions): ControlServer {
  rmSync(path, { force: true });
  const server = withSocketPath(path, (unix) =>
    Bun.serve({
      unix,
      maxRequestBodySize: BODY_BYTES_MAX,
      development: false,
      routes: routesOf(target, describe),
      fetch: () => failure(404, "not_found", UNKNOWN_ROUTE),
      error: (error) => responseError(error, log),
    }),
  );
  chmodSync(path, 0o600);
  const { ino } = statSync(path);
  return {
    close: async () => {
      // After a handover, the path is the new process's socket.
      const removal = stat(path).then((found) => (found.ino === ino ? rm(path, { force: true }) : undefined));
      // The socket may be on a cache disk that hangs, and the mount has yet to flush.
      await withTimeout(
        removal.catch(() => undefined),
        REMOVAL_TIMEOUT_MS,
      );
      await server.stop(true);
    },
  };
}

/** Serves GET /metrics alone, on TCP. @throws Error when the address is in use. */
export function serveMetrics(
  address: { host: string; port: number },
  target: Pick<ControlTarget, "stats" | "mount">,
  log: Logger,
): ControlServer {
  // Preload the module. Its 10 ms would otherwise stall the mount's requests during the first scrape.
  import("./prometheus.ts").catch((error) => log.warn({ err: error }, "cannot collect the metrics"));
  const server = Bun.serve({
    hostname: address.host,
    port: address.port,
    // Bun 1.4.5 sets SO_REUSEPORT when development is false. Two mounts would share the port, and a scrape could reach either.
    reusePort: false,
    maxRequestBodySize: 0,
    idleTimeout: IDLE_SECONDS,
    development: false,
    routes: { "/metrics": { GET: () => metrics(target) } },
    fetch: () => failure(404, "not_found", "this port serves only /metrics"),
    error: (error) => responseError(error, log),
  });
  return { close: async () => void (await server.stop(true)) };
}

type Handler = (request: Request, server: Server<undefined>) => Response | Promise<Response>;

function routesOf(target: ControlTarget, describe: ControlServerOptions["describe"]): Record<string, { GET: Handler } | { POST: Handler }> {
  /** Disables the idle timeout, for work that may take minutes. */
  const withoutTimeout =
    (handler: Handler): Handler =>
    (request, server) => {
      server.timeout(request, 0);
      return handler(request, server);
    };
  return {
    "/stats": { GET: () => Response.json(target.stats()) },
    "/metrics": { GET: () => metrics(target) },
    "/status": { GET: () => Response.json(statusOf(target)) },
    ...mountRoutes(target.mount),
    "/wipe": { POST: withoutTimeout(async () => Response.json(await target.wipe())) },
    "/release": {
      POST: withoutTimeout(async (request) => Response.json(await release(target, await bodyOf(request, releaseRequestSchema)))),
    },
    "/yield": { POST: async (request) => Response.json(await target.yieldSpace((await bodyOf(request, yieldRequestSchema)).bytes)) },
    "/stage": { POST: withoutTimeout(async (request) => stage(target, request, describe)) },
    "/warmup": { POST: withoutTimeout(async (request) => stage(target, request, describe, true)) },
    "/handover": {
      POST: async (request) => {
        const { socket } = await bodyOf(request, handOverRequestSchema);
        if (target.handOver === undefined) throw new ControlError("conflict", "this pool is in use by a mount");
        await target.handOver(socket);
        return Response.json(target.handedKeys?.() ?? {});
      },
    },
    "/report": { GET: withoutTimeout(async () => (target.report === undefined ? noMount() : Response.json(await target.report()))) },
    "/settings": {
      // A live upgrade begins with this request.
      GET: async () => {
        await target.restoreFiles?.();
        return target.settings === undefined ? noMount() : Response.json(target.settings);
      },
    },
    "/succession": {
      POST: withoutTimeout(async (request) =>
        target.succeed === undefined ? noMount() : Response.json(await target.succeed(await request.json())),
      ),
    },
  };
}

/** Routes that only a mount has. */
function mountRoutes(mount: MountView | undefined): Record<string, { GET: Handler }> {
  const get =
    (response: (mount: MountView, query: URLSearchParams) => object | Promise<object>): Handler =>
    async (request) => {
      if (mount === undefined) throw new ControlError("conflict", "this process is a staging daemon, not a mount");
      return Response.json(await response(mount, new URL(request.url).searchParams));
    };
  return {
    "/activity": { GET: get((view) => view.activity()) },
    "/profile": { GET: get((view, query) => view.profile(numberIn(query, "ms", PROFILE_MAX_MS))) },
    "/file": { GET: get((view, query) => view.file(numberIn(query, "ino", Number.MAX_SAFE_INTEGER))) },
    "/quota": { GET: get((view) => view.quota()) },
  };
}

function numberIn(query: URLSearchParams, name: string, max: number): number {
  const value = Number(query.get(name) ?? Number.NaN);
  if (!Number.isInteger(value) || value < 1 || value > max) throw new ControlError("bad_request", `${name}: expected 1 to ${max}`);
  return value;
}

function noMount(): Response {
  return failure(404, "not_found", "this process is not a mount");
}

function statusOf(target: ControlTarget): PoolStatus {
  const { kind, tenant, mountpoint, pool, datasets } = target.stats();
  return {
    pool: pool?.id ?? null,
    kind,
    tenant,
    mountpoint,
    snapshot: target.snapshot ?? undefined,
    namespaces: target.namespaces,
    datasets,
  };
}

async function metrics(target: Pick<ControlTarget, "stats" | "mount">): Promise<Response> {
  // Loaded on first use: most mounts are never scraped.
  const [{ prometheusText }, { METRICS_CONTENT_TYPE }] = await Promise.all([
    import("./prometheus.ts"),
    import("#common/metrics/prometheus-page.ts"),
  ]);
  return new Response(await prometheusText(target.stats(), target.mount?.activity() ?? null), {
    headers: { "content-type": METRICS_CONTENT_TYPE },
  });
}

async function release(target: ControlTarget, request: z.infer<typeof releaseRequestSchema>): Promise<ReleaseReport> {
  const staging = target.staging();
  const paths = "path" in request ? [request.path] : staging.datasets().map((dataset) => dataset.path);
  let bytes = 0;
  const failures: unknown[] = [];
  for (const path of paths) {
    try {
      bytes += await staging.release(path);
    } catch (error) {
      if (isRefusal(error)) throw error;
      // A disk fault must not leave the other datasets, or the daemon, behind.
      failures.push(error);
    }
  }
  const ends = "all" in request && target.end !== undefined;
  // The daemon ends after the response is sent.
  if (ends) setTimeout(() => target.end?.(), 0);
  if (failures.length > 0) throw failures[0];
  return { released: paths, bytes, ends };
}

/** Streams a line of JSON for each event. The client cancels by closing the connection. */
async function stage(
  target: ControlTarget,
  request: Request,
  describe: ControlServerOptions["describe"],
  warms = false,
): Promise<Response> {
  const { path, timeoutSeconds, verify } = await bodyOf(request, stageRequestSchema);
  await target.restoreFiles?.();
  const staging = target.staging();
  const cancelled = new AbortController();
  const signal = AbortSignal.any([cancelled.signal, request.signal]);
  const deadline = timeoutSeconds === undefined ? {} : { timeoutMs: timeoutSeconds * 1_000 };
  const encoder = new TextEncoder();
  const lines = new ReadableStream<Uint8Array>({
    start: async (controller) => {
      const send = (event: StageEvent): void => {
        if (!cancelled.signal.aborted && !request.signal.aborted) controller.enqueue(encoder.encode(`${JSON.stringify(event)}\n`));
      };
      let progress: StageProgress = { files: 0, bytes: 0, filesDone: 0, bytesDone: 0, walked: false };
      const onProgress = (reached: StageProgress): void => {
        progress = reached;
      };
      const timer = setInterval(() => send({ type: "progress", progress }), PROGRESS_INTERVAL_MS);
      const options = { signal, onProgress, ...deadline, ...(verify && { verifies: verify }), ...(warms && { warms }) };
      const last = await stageTo(staging, path, options).catch((error): StageEvent => {
        const { message, exitStatus } = describe(error);
        const reason = error instanceof StagingError ? error.code : undefined;
        return { type: "failed", error: { code: failureNameOf(error), reason, message, exitStatus } };
      });
      clearInterval(timer);
      send({ type: "progress", progress });
      send(last);
      if (!cancelled.signal.aborted && !request.signal.aborted) controller.close();
    },
    cancel: () => cancelled.abort(),
  });
  return new Response(lines, { headers: { "content-type": "application/x-ndjson" } });
}

async function stageTo(staging: StagingControl, path: string, options: StageControlOptions): Promise<StageEvent> {
  await staging.stage(path, options);
  const dataset = staging.datasets().find((candidate) => candidate.path === path);
  if (dataset === undefined) throw new Error(`${path} was released while it was staged`);
  return { type: "done", dataset, ...(options.verifies && { verified: true }) };
}

function isRefusal(error: unknown): error is ControlError | StagingRefusal {
  return error instanceof ControlError || error instanceof StagingRefusal;
}

function failureNameOf(error: unknown): string {
  if (isRefusal(error)) return error.code;
  return error instanceof Error ? error.name : "internal";
}

async function bodyOf<S extends z.ZodType>(request: Request, schema: S): Promise<z.output<S>> {
  let body: unknown;
  try {
    body = await request.json();
  } catch {
    throw new ControlError("bad_request", "expected a JSON body");
  }
  const result = schema.safeParse(body);
  if (!result.success) throw new ControlError("bad_request", z.prettifyError(result.error).replaceAll("\n", " "));
  return result.data;
}

function failure(status: number, code: string, message: string): Response {
  return Response.json({ error: { code, message } }, { status });
}

function responseError(error: Error, log: Logger): Response {
  if (isRefusal(error)) return failure(STATUS_OF_CODE[error.code], error.code, error.message);
  log.error({ err: error }, "a request on the control socket failed");
  return failure(500, "internal", error.message);
}
