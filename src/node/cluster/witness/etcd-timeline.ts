/**
 * The timeline of a cluster (src/node/datadir/timeline.ts). A node keeps the latest position and etcd's revision in DIR/etcd-seen.json, and trusts no etcd that
 * lacks either.
 */
import { z } from "zod";
import { Serial } from "#common/async/serial.ts";
import { parseJson } from "#common/config/syntax/text-file.ts";
import { replaceFile } from "#common/process/replace-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { readStateFile } from "#node/datadir/state-file.ts";
import { advanced, hasPosition, newRun, type Position, positionSchema, runsSchema, type Timeline, timeOf } from "#node/datadir/timeline.ts";
import { type ClusterFile, prefixOf } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { KeyValue } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";

const seenSchema = z.object({ position: positionSchema.nullable(), revision: z.int(), instance: z.string() });
export type Seen = z.infer<typeof seenSchema>;

export type TimelineEtcd = Pick<EtcdClient, "list" | "txn" | "clusterId">;

/** The record by which nodes recognize the cluster's chunk store. See recovery/store-election.ts. */
export interface StoreMark {
  readonly record: string;
  /** The node or command that created the record, for messages. */
  readonly creator: string;
}

/** etcd is empty, restored, or another cluster's. */
export class EtcdWentBack extends Error {
  override readonly name = "RecoveryError";

  constructor(finding: string) {
    super(`etcd has lost the cluster's metadata or was rolled back (${finding}); keep the node disks, and run: kiseki cluster recover`);
  }
}

export class ChunksMoved extends Error {
  override readonly name = "RecoveryError";

  constructor() {
    super("--cluster: the chunks have moved to another store; use the file that kiseki move-chunks --switch wrote, or repeat that command");
  }
}

/**
 * The state of etcd that this node last saw, or null if the directory has never joined with a release that records it.
 * @throws Error, one line
 */
export function readSeen(directory: DataDirectory): Seen | null {
  return readStateFile(directory.etcdSeen, seenSchema);
}

/** Calls throw GrpcError and EtcdWentBack. */
export class EtcdTimeline implements Timeline {
  readonly name = "etcd";
  readonly #etcd: TimelineEtcd;
  readonly #prefix: string;
  readonly #writer: string;
  readonly #moves: number;
  readonly #run = newRun();
  readonly #steps = new Serial();
  #seen: Seen;
  #saved: Seen | null;

  /** `seen` is this node's saved record. */
  constructor(etcd: TimelineEtcd, file: ClusterFile, writer: string, seen: Seen | null) {
    this.#etcd = etcd;
    this.#prefix = prefixOf(file);
    this.#writer = writer;
    this.#moves = file.moves ?? 0;
    this.#seen = seen ?? { position: null, revision: 0, instance: file.instance };
    this.#saved = seen;
  }

  get latest(): Position | null {
    return this.#seen.position;
  }

  async #read(key: string): Promise<{ revision: number; found: KeyValue | undefined }> {
    const { revision, values } = await this.#etcd.list(this.#prefix + key, { end: `${this.#prefix}${key}\0` });
    return { revision, found: values[0] };
  }

  async home(): Promise<string> {
    return `etcd ${(await this.#etcd.clusterId(this.#prefix + Key.latest())).toString(16)}`;
  }

  async revision(): Promise<number> {
    return (await this.#read(Key.latest())).revision;
  }

  async contains(position: Position): Promise<boolean> {
    const { found } = await this.#read(Key.runs(position.writer));
    return found !== undefined && hasPosition(parseJson(found.value, runsSchema), position);
  }

  async hasKeys(start: string): Promise<boolean> {
    return (await this.#etcd.list(this.#prefix + start, { keysOnly: true })).values.length > 0;
  }

  /** Whether no node has ever joined, and nothing was imported. */
  async isEmpty(): Promise<boolean> {
    return !(await this.hasKeys(Key.folder.below())) && !(await this.hasKeys(Key.tenant.below()));
  }

  /** The instance id from the last recovery, or null if the cluster was never recovered. */
  async recoveredInstance(): Promise<string | null> {
    const { found } = await this.#read(Key.instance());
    return found === undefined ? null : Buffer.from(found.value).toString();
  }

  /** See recovery/move/cluster-site.ts. */
  async lastMove(): Promise<{ moves: number; reservation: string }> {
    const { found } = await this.#read(Key.moves());
    const [moves, reservation = ""] = Buffer.from(found?.value ?? [])
      .toString()
      .split(" ");
    return { moves: Number(moves), reservation };
  }

  /** @throws ChunksMoved if the cluster file names a former store */
  async requireLatestMove(): Promise<void> {
    if ((await this.lastMove()).moves > this.#moves) throw new ChunksMoved();
  }

  /** The mark of the store that the cluster file names, or null if it has none yet. */
  async storeMark(): Promise<StoreMark | null> {
    const { found } = await this.#read(Key.storeMark(String(this.#moves)));
    if (found === undefined) return null;
    const [record = "", ...creator] = Buffer.from(found.value).toString().split(" ");
    return { record, creator: creator.join(" ") };
  }

  /** Records the store's mark. Returns false if another process was first. */
  async proposeStoreMark({ record, creator }: StoreMark): Promise<boolean> {
    const key = this.#prefix + Key.storeMark(String(this.#moves));
    return (await this.#etcd.txn([{ key, modRevision: 0 }], [{ put: key, value: `${record} ${creator}` }])).succeeded;
  }

  /** Checks that etcd has everything seen so far, and then moves on to its latest position. */
  async verify(): Promise<void> {
    const before = this.#seen;
    const { revision, found } = await this.#read(Key.latest());
    if (revision < before.revision) throw new EtcdWentBack(`it is at revision ${revision}, and this node has seen ${before.revision}`);
    const latest = found === undefined ? null : parseJson(found.value, positionSchema);
    const isSame = Bun.deepEquals(latest, before.position);
    // After the read of the latest position, which could otherwise come from an etcd that was restored in between.
    if (!isSame && before.position !== null && !(await this.contains(before.position)))
      throw new EtcdWentBack(`it lacks a change of ${timeOf(before.position)}`);
    if (revision > this.#seen.revision) this.#seen = { ...before, position: isSame ? before.position : latest, revision };
  }

  advance(): Promise<void> {
    return this.#steps.run(async () => {
      const key = this.#prefix + Key.runs(this.#writer);
      for (let isWritten = false; !isWritten;) {
        const { found } = await this.#read(Key.runs(this.#writer));
        await this.verify();
        const { runs, position } = advanced(found === undefined ? [] : parseJson(found.value, runsSchema), this.#writer, this.#run);
        const changes = [
          { put: key, value: JSON.stringify(runs) },
          { put: this.#prefix + Key.latest(), value: JSON.stringify(position) },
        ];
        isWritten = (await this.#etcd.txn([{ key, modRevision: found?.modRevision ?? 0 }], changes)).succeeded;
      }
      await this.verify();
    });
  }

  /** Saves the latest position and revision on the node's disk. @throws system errors */
  save(directory: DataDirectory): Promise<void> {
    return this.#steps.run(async () => {
      const seen = this.#seen;
      if (seen === this.#saved) return;
      await replaceFile(directory.etcdSeen, `${JSON.stringify(seen)}\n`);
      this.#saved = seen;
    });
  }

  async isGuest(): Promise<boolean> {
    return (await this.#read(Key.guest())).found !== undefined;
  }

  async term(): Promise<number | null> {
    const { found } = await this.#read(Key.term());
    return found === undefined ? null : Number(Buffer.from(found.value).toString());
  }

  async setTerm(term: number): Promise<void> {
    await this.#etcd.txn([], [{ put: this.#prefix + Key.term(), value: String(term) }]);
  }

  async setGuest(isGuest: boolean): Promise<void> {
    const key = this.#prefix + Key.guest();
    await this.#etcd.txn([], [isGuest ? { put: key, value: "" } : { remove: key }]);
  }
}
