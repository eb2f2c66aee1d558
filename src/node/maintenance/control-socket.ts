/**
 * The control socket for local commands: HTTP on DIR/control.sock. The data directory's permissions restrict who can connect.
 *
 *     GET  /address         -> {address, network, directoryInode}: where the node listens, in which network namespace, and for which directory
 *     POST /backup?sums     -> JSON lines: the snapshot's files, then a heartbeat each second. Nothing is deleted while it is open
 *     POST /backup/copied   -> {isWhole}: unfreezes the snapshot's files; false if they have already changed
 *     POST /gc?request=JSON -> sweeps the tenants that the node serves: see operator-gc.ts
 *     GET  /references      -> JSON lines: the chunks that the namespaces reference; see reference-scan.ts
 *     GET  /settings        -> {}: the node responds, and takes changes
 *     POST /settings/NAME   -> {result} of the change in settings.ts with this name, whose request is the body; 404 if the node lacks it
 *     POST /share/KIND      -> responds when a cluster's etcd has the node's "files" or "revocations", or the node has all "grants"
 *     GET  /site            -> {instance, startId, members, allMembers}: what tells the node's site from a copy
 *     GET  /status          -> nodeStatus of all tenants, with the node's address and version
 *
 * A failure is {error: message} with status 400 (a refused change, with the system's `code`), 409 (another backup is running) or 500.
 */

import { chmodSync, rmSync } from "node:fs";
import { z } from "zod";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { withSocketPath } from "#common/process/socket-path.ts";
import { networkOf } from "#common/process/system/network-namespace.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import { removeCopy, removeSnapshot, type SnapshotSource, takeSnapshot } from "#node/datadir/snapshot.ts";
import type { FrozenShards } from "#node/metadata/sqlite/engine.ts";
import { inodeOf, type NodeSite } from "./control-client.ts";
import type { GarbageCollector } from "./gc.ts";
import { type OperatorGc, operatorGcSchema, type TenantSwept } from "./operator-gc.ts";
import { referenceLines } from "./reference-scan.ts";
import { CHANGES, type SettingsHost } from "./settings.ts";

/** A snapshot of many namespaces exceeds Bun 1.4.5's request timeout of 10 s. Bun's types declare this option only for TCP. */
const NO_IDLE_TIMEOUT: object = { idleTimeout: 0 };
/** Heartbeat interval. A failed write shows that the caller has died. */
const ALIVE_INTERVAL_MS = 1_000;

export const backupEventSchema = z.discriminatedUnion("type", [
  z.object({ type: z.literal("snapshot"), files: z.array(z.object({ file: z.string(), walBytes: z.number() })) }),
  z.object({ type: z.literal("alive") }),
  z.object({ type: z.literal("diskFull") }),
]);
type BackupEvent = z.infer<typeof backupEventSchema>;
export const copiedSchema = z.object({ isWhole: z.boolean() });

const sharedKindSchema = z.enum(["files", "revocations", "grants"]);
export type SharedKind = z.infer<typeof sharedKindSchema>;

export interface ControlledNode extends SnapshotSource {
  readonly address: () => string;
  readonly site: () => NodeSite;
  readonly settings: SettingsHost;
  readonly share: (kind: SharedKind) => Promise<void>;
  readonly collector: Pick<GarbageCollector, "hold">;
  /** Resolves when all mounts have flushed their batches. */
  readonly recallBuffered: () => Promise<unknown>;
  readonly gc: (request: OperatorGc) => Promise<TenantSwept[]>;
  /** The node's report for kiseki status. */
  readonly status: () => Promise<object>;
  readonly logger: Logger;
}

export interface NodeControl {
  /** Aborts any running backup. */
  endBackup(): void;
  close(): Promise<void>;
}

/** @throws Error if it cannot listen */
export function serveNodeControl(node: ControlledNode): NodeControl {
  const { directory, logger } = node;
  rmSync(directory.control, { force: true });
  removeSnapshot(directory);
  removeLeftWork(node);
  const backup = new BackupSlot(node);
  const identity = { network: networkOf("self"), directoryInode: inodeOf(directory) };
  const server = withSocketPath(directory.control, (unix) =>
    Bun.serve({
      unix,
      ...NO_IDLE_TIMEOUT,
      development: false,
      routes: {
        "/address": { GET: () => Response.json({ address: node.address(), ...identity }) },
        "/site": { GET: () => Response.json(node.site()) },
        "/status": { GET: async () => Response.json(await node.status()) },
        "/gc": {
          POST: async ({ url }) =>
            Response.json(await node.gc(operatorGcSchema.parse(JSON.parse(new URL(url).searchParams.get("request") ?? "")))),
        },
        "/references": { GET: () => new Response(referenceLines(node)) },
        "/settings": { GET: () => Response.json({}) },
        "/settings/:name": { POST: async (request) => await applyChange(node.settings, request.params.name, await request.json()) },
        "/share/:kind": {
          POST: async ({ params }) => {
            await node.share(sharedKindSchema.parse(params.kind));
            return Response.json({});
          },
        },
        "/backup": { POST: (request) => backup.begin(request) },
        "/backup/copied": { POST: () => Response.json({ isWhole: backup.copied() }) },
      },
      fetch: unknownRequest,
      error: (error) => {
        logger.error({ err: error }, "a request on the control socket failed");
        return Response.json({ error: error.message }, { status: 500 });
      },
    }),
  );
  chmodSync(directory.control, 0o600);
  return {
    endBackup: () => {
      if (backup.isRunning) backup.end();
      else removeLeftWork(node);
    },
    close: async () => {
      backup.end();
      await server.stop(true);
      try {
        rmSync(directory.control, { force: true });
      } catch (error) {
        // The disk refuses writes. The next start removes the socket, and the shutdown must continue.
        logger.warn({ err: error }, "the control socket could not be removed at shutdown; the next start removes it");
      }
    },
  };
}

function unknownRequest(): Response {
  return Response.json({ error: "no such request" }, { status: 404 });
}

/** @throws NodeError if the change is in force on this node, but not durable or not shared */
async function applyChange(host: SettingsHost, name: string, body: unknown): Promise<Response> {
  const change = CHANGES.find((one) => one.name === name);
  const request = change?.schema.safeParse(body);
  if (change === undefined || request?.success !== true) return unknownRequest();
  try {
    return Response.json({ result: await change.apply(host, request.data) });
  } catch (error) {
    if (error instanceof NodeError || !(error instanceof Error)) throw error;
    return Response.json({ error: error.message, code: (error as NodeJS.ErrnoException).code }, { status: 400 });
  }
}

/** A killed backup to an object store leaves its copy of the metadata behind, including the wrapped keys. */
function removeLeftWork({ directory, logger }: ControlledNode): void {
  try {
    removeCopy(directory.backupWork);
  } catch (error) {
    // The copy belongs to root if root runs the backups and another user runs the node.
    logger.error(
      { err: error },
      `${directory.backupWork}: a killed backup has left wrapped keys there: delete it, or run the backup again`,
    );
  }
}

/** One backup at a time. */
class BackupSlot {
  readonly #node: ControlledNode;
  #isTaken = false;
  #shards: FrozenShards | null = null;
  #end: () => void = () => undefined;

  constructor(node: ControlledNode) {
    this.#node = node;
  }

  get isRunning(): boolean {
    return this.#isTaken;
  }

  async begin(request: Request): Promise<Response> {
    // A command that does not ask for the page sums would change its copies without them.
    if (!new URL(request.url).searchParams.has("sums"))
      return Response.json({ error: `this command is too old for the node; install kiseki ${OLDEST_RELEASE} or later` }, { status: 400 });
    if (this.#isTaken) return Response.json({ error: "another backup of this data directory is running" }, { status: 409 });
    this.#isTaken = true;
    const { collector, logger, directory } = this.#node;
    const events = new TransformStream<Uint8Array, Uint8Array>();
    const writer = events.writable.getWriter();
    // A stream that the command has closed rejects with a TypeError.
    const send = (event: BackupEvent): void =>
      void writer.write(Buffer.from(`${JSON.stringify(event)}\n`)).catch((error: unknown) => {
        discard(error, TypeError);
        this.end();
      });
    const release = collector.hold(() => {
      logger.error({}, "the disk is full: garbage collection resumes, and the running backup fails");
      send({ type: "diskFull" });
    });
    const timer = setInterval(() => send({ type: "alive" }), ALIVE_INTERVAL_MS);
    const end = (): void => {
      this.#end = () => undefined;
      clearInterval(timer);
      release();
      this.copied();
      removeSnapshot(directory);
      writer.close().catch((error: unknown) => discard(error, TypeError));
      this.#isTaken = false;
      logger.info({}, "backup ended");
    };
    // A snapshot in progress cannot be cancelled.
    let isOver = false;
    const aborted = Promise.withResolvers<void>();
    this.#end = () => {
      isOver = true;
      aborted.resolve();
    };
    request.signal.addEventListener("abort", () => this.end());
    try {
      // During a shutdown, the recall of a silent mount never ends.
      await Promise.race([this.#node.recallBuffered(), aborted.promise]);
      if (!isOver) this.#shards = await takeSnapshot(this.#node);
    } catch (error) {
      end();
      throw error;
    }
    if (isOver || this.#shards === null) {
      end();
      return Response.json({ error: "the backup was aborted" }, { status: 500 });
    }
    this.#end = end;
    logger.info({ namespaces: this.#shards.files.length }, "backup started: garbage collection is paused until it ends");
    send({ type: "snapshot", files: [...this.#shards.files] });
    return new Response(events.readable, { headers: { "content-type": "application/x-ndjson" } });
  }

  copied(): boolean {
    const shards = this.#shards;
    this.#shards = null;
    return shards?.thaw() ?? false;
  }

  end(): void {
    this.#end();
  }
}
