/** A client that stores, reads and deletes the same few contents again and again. It sends a mount's requests itself, which is far cheaper. */

import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { ChunkReceipt } from "#common/protocol/messages.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { type Random, stream } from "../runtime/random.ts";
import type { World } from "../world.ts";

const NS = "default";
const RECORDS = 3;
const READS = 3;
/** A node retries a request to its store for 25 s. */
const CALL = { timeoutMs: 30_000 };

const contentOf = (id: string): Buffer => Buffer.from(id.repeat(2), "hex");

export class ChunkWriter {
  /** By record, the ids of an acknowledged commit that nothing has tried to replace. */
  readonly live = new Map<number, readonly string[]>();
  readonly #world: World;
  readonly #ino: number;
  readonly #contents: readonly string[];
  readonly #random: Random;
  /** Records that may exist. Each is written once, so that a commit which arrives late replaces nothing. */
  readonly #written: number[] = [];
  #records = 0;
  #deltas = 0;
  readonly #sessionId = crypto.getRandomValues(new Uint8Array(16));

  /** `contents`: the ids from which it chooses. */
  constructor(world: World, ino: number, contents: readonly string[]) {
    this.#world = world;
    this.#ino = ino;
    this.#contents = contents;
    this.#random = stream(`writer ${ino}`);
  }

  /** It may fail, as any request may during a fault. */
  async step(): Promise<void> {
    const random = this.#random;
    const work = async (client: NodeClient): Promise<void> => {
      await this.#read(client, random.some([...this.live.values()].flat(), READS));
      await this.#delete(client, this.#written.slice(0, -random.integer(1, RECORDS)));
      await this.#write(client, random.some(this.#contents, random.pick([1, 5, 30])));
    };
    await this.#connected(work).catch((error: unknown) => {
      if (!(error instanceof NodeError || error instanceof TransportError)) throw error;
      this.#world.history.note(`writer ${this.#ino}`, error.message);
    });
  }

  /** After the faults, so nothing may fail. */
  readAndDeleteAll(): Promise<void> {
    return this.#connected(async (client) => {
      await this.#read(client, [...this.live.values()].flat());
      await this.#delete(
        client,
        Array.from({ length: this.#records }, (_, record) => record),
      );
    });
  }

  #connected<T>(work: (client: NodeClient) => Promise<T>, chunkPort?: string): Promise<T> {
    return this.#world.asOperator(work, { sessionId: this.#sessionId, chunkPort });
  }

  async #read(client: NodeClient, ids: readonly string[]): Promise<void> {
    const { history } = this.#world;
    const read = async (id: string): Promise<void> => {
      const expected = contentOf(id);
      try {
        const { body } = await client.call("chunkGet", { id: Uint8Array.fromHex(id), offset: 0, length: expected.length }, CALL);
        if (!expected.equals(body)) history.find("a chunk has wrong bytes", id);
      } catch (error) {
        if (!(error instanceof NodeError && ["not_found", "damaged"].includes(error.code))) throw error;
        history.find("an acknowledged chunk is reported as lost", error.message);
      }
    };
    await Promise.all(ids.map(read));
  }

  async #delete(client: NodeClient, records: readonly number[]): Promise<void> {
    if (records.length === 0) return;
    for (const record of records) this.live.delete(record);
    const deletes = records.map((record) => regionKey(this.#ino, record));
    await client.call("commit", { ns: NS, delta: makeDelta(++this.#deltas, { deletes, durable: true }) }, CALL);
    this.#written.splice(0, records.length);
  }

  async #write(client: NodeClient, ids: readonly string[]): Promise<void> {
    const { chunkPorts, history } = this.#world;
    const upload = (to: NodeClient, chunks: readonly Uint8Array[]): Promise<ChunkReceipt[]> =>
      Promise.all(
        chunks.map(async (id) => {
          const { response } = await to.call("chunkPut", { id }, { ...CALL, body: [contentOf(id.toHex())] });
          return { id, receipt: response.receipt.slice() };
        }),
      );
    const chunks = ids.map((id) => Uint8Array.fromHex(id));
    let left = chunks;
    if (chunkPorts.length > 0 && this.#random.chance(0.5)) {
      const receipts = await this.#connected((server) => upload(server, chunks), this.#random.pick(chunkPorts));
      await Bun.sleep(this.#random.scale(1, 3_000));
      const { areStored } = (await client.call("chunkReceipts", { receipts }, CALL)).response;
      left = chunks.filter((_, i) => !areStored[i]);
    }
    await upload(client, left);
    const record = this.#records++;
    this.#written.push(record);
    const puts = [{ key: regionKey(this.#ino, record), link: 0, chunks, value: new Uint8Array(1) }];
    await client.call("commit", { ns: NS, delta: makeDelta(++this.#deltas, { puts, durable: true }) }, CALL);
    this.live.set(record, ids);
    history.note(`writer ${this.#ino}`, `committed ${ids.map((id) => id.slice(-10)).join()}`);
  }
}
