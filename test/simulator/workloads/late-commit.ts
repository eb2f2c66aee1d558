/**
 * BUFFER-7, SPACE-5: a client commits chunks that it no longer holds, as a mount does after a long outage, just while a sweep examines them.
 * The node must refuse the commit or keep the chunk. The moment is too short for a mount to hit, so this client sends the requests itself.
 */

import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { GC_GRACE_SHORT_MS } from "#node/maintenance/gc.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import type { Application } from "../application.ts";
import { unlessRefused } from "../operator.ts";
import { sleep } from "../runtime/time.ts";
import type { Setting, Workload } from "./workload.ts";

const CHUNKS = 6;
const BODY = new Uint8Array(100);
/** The part of the store that has these chunks. A sweep of the part before it has already checked the whole tenant. */
const PART = 2;
const ROUNDS_MAX = 4;

export function lateCommit({ world, namespace: ns }: Setting): Workload {
  /** Regions of inodes without attributes, which no mount reads. */
  const keys: Uint8Array[] = [];
  let rounds = 0;

  async function race({ random }: Application, client: NodeClient): Promise<void> {
    const ids = Array.from({ length: CHUNKS }, () => crypto.getRandomValues(new Uint8Array(CHUNK_ID_BYTES)).fill(PART, 0, 1));
    const { first } = (await client.call("inoGrant", { ns, count: CHUNKS })).response;
    for (const id of ids) await client.call("chunkPut", { id }, { body: [BODY] });
    await client.call("chunkRelease", { ids });
    await client.call("gc", { part: PART - 1, dryRun: false });
    await sleep(GC_GRACE_SHORT_MS + random.scale(1, 1_500));
    const sweep = client.call("gc", { part: PART, dryRun: false });
    const commits = ids.map(async (id, i) => {
      await sleep(random.scale(0.01, 1));
      const key = regionKey(first + i, 0);
      keys.push(key);
      const delta = makeDelta(keys.length, { puts: [{ key, link: 0, chunks: [id], value: BODY }], durable: random.chance(0.5) });
      await client.call("commit", { ns, delta }).catch((error: unknown) => {
        if (!(error instanceof NodeError && error.code === "missing_chunk")) throw error;
      });
    });
    await Promise.all([sweep, ...commits]);
  }

  return {
    steps: [
      async (app) =>
        rounds++ < ROUNDS_MAX &&
        (await unlessRefused(
          world,
          world.asOperator((client) => race(app, client)),
        )),
    ],
    // The checks of the stored state have seen the records by now.
    verify: async () => {
      await world.asOperator((client) => client.call("commit", { ns, delta: makeDelta(1, { deletes: keys }) }));
    },
  };
}
