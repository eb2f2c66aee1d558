/**
 * Protocol clients with the timeouts and declarations of mounts. Each holds a lock, a range, a batch and an open file. The first one that
 * is back after an outage tries to take all of these from the others.
 *
 * Arguments: the nodes' addresses, a credentials file, the number of clients. It prints "ready", and after the outage the losses as JSON.
 */
import { readFileSync } from "node:fs";
import { CONNECT_TIMEOUT_MS } from "#client/assembly/connect.ts";
import { SESSION_ID_BYTES } from "#common/protocol/limits.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { rangeAt } from "#common/protocol/model/byte-ranges.ts";
import { inodeKey, inodePrefix } from "#common/protocol/model/record-keys.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";

/** As max_disconnect_seconds. */
const REQUEST_TIMEOUT_MS = 300_000;
/** Lock calls wait for the recovery, and must leave the connection free for other requests. */
const LOCKS_AT_ONCE = 64;
const ns = "default";
const RANGE = rangeAt(0, 100);
const LOCK = { owner: "job", isExclusive: true, ...RANGE };
const LOCKS = { flocks: [], ranges: [LOCK] };

const [addr, file, count] = process.argv.slice(2);
const { ca, cert, key } = JSON.parse(readFileSync(file, "utf8"));
const lost = { locks: 0, ranges: 0, batches: 0, openFiles: 0, connections: 0 };
const put = (ino: number) => ({ key: inodeKey(ino), link: 0, chunks: [], value: Uint8Array.of(1) });

class Member {
  readonly back = Promise.withResolvers<Member>();
  readonly inos: Record<"locked" | "written" | "batched" | "open", number>;
  readonly node: NodeClient;
  #deltas = 0;
  #declared: Promise<unknown> | undefined;
  #batch: Promise<unknown> | undefined;

  constructor(index: number) {
    const first = 100 + 4 * index;
    this.inos = { locked: first, written: first + 1, batched: first + 2, open: first + 3 };
    this.node = new NodeClient({
      addrs: addr.split(","),
      tls: { ca, cert, key },
      sessionId: crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES)),
      role: "meta",
      clientVersion: "crowd",
      requestTimeoutMs: REQUEST_TIMEOUT_MS,
      connectTimeoutMs: CONNECT_TIMEOUT_MS,
      onLockRecall: async () => LOCKS,
      onRecall: async () => void (await Promise.all([this.#declared, this.#batch])),
      onState: (state, { reason }) => {
        if (this.node.connections < 2) return;
        if (state === "connected") void this.#recover();
        else {
          lost.connections++;
          console.error(`a client that was back lost its connection: ${reason}`);
        }
      },
    });
  }

  commit(parts: Partial<Delta>) {
    return this.node.call("commit", { ns, delta: makeDelta(++this.#deltas, parts) });
  }

  tryLock(ino: number) {
    return this.node.call("lock", { ns, ino, action: "try", isFlock: false, lock: LOCK });
  }

  async countMissing(inos: number[]): Promise<number> {
    const { records } = (await this.node.call("get", { ns, keys: inos.map(inodeKey) })).response;
    return records.filter((record) => record === null).length;
  }

  async start(): Promise<void> {
    await this.node.connect(REQUEST_TIMEOUT_MS);
    await this.#declare(false);
    await this.commit({ puts: [put(this.inos.written), put(this.inos.open)], durable: true });
    await this.tryLock(this.inos.locked);
    await this.node.call("rangeLease", { ns, ino: this.inos.written, id: 1, isWrite: true, range: RANGE, ahead: [], wantsWhole: false });
  }

  async #declare(holds: boolean): Promise<void> {
    const { node, inos } = this;
    const [locks, ranges] = await Promise.all([
      node.call("lockDeclare", { files: holds ? [{ ns, ino: inos.locked, isDelegated: false, ...LOCKS }] : [] }),
      node.call("rangeClaim", { kind: "declare", files: holds ? [{ ns, ino: inos.written, ranges: [RANGE] }] : [] }),
      node.call("fileDeclare", { files: [{ ns, inos: [inos.open] }] }),
      node.call("credit", { bytes: 0, needed: 0 }),
      // A second connection repeats an unanswered introduction, which the node refuses.
      node.call("introduce", { kind: "mount", host: "crowd", namespaces: [ns] }).catch(() => undefined),
      node.call("nodeTime", {}),
      node.call("keyList", {}),
      node.call("chunkServers", {}),
    ]);
    lost.locks += locks.response.lost.length;
    lost.ranges += ranges.response.lost.length;
  }

  async #recover(): Promise<void> {
    this.#declared = this.#declare(true);
    this.#batch ??= this.#declared.then(() => this.commit({ puts: [put(this.inos.batched)], isBuffered: true }));
    await this.#batch;
    this.back.resolve(this);
  }
}

const members = Array.from({ length: Number(count) }, (_, index) => new Member(index));
for (const member of members) await member.start();
console.log("ready");

const first = await Promise.race(members.map(({ back }) => back.promise));
const others = members.filter((member) => member !== first).map(({ inos }) => inos);
const takeLocks = async (): Promise<void> => {
  for (let from = 0; from < others.length; from += LOCKS_AT_ONCE)
    await Promise.all(others.slice(from, from + LOCKS_AT_ONCE).map(({ locked }) => first.tryLock(locked)));
};
[lost.batches] = await Promise.all([
  first.countMissing(others.map(({ batched }) => batched)),
  first.commit({ deletePrefixes: others.map(({ open }) => inodePrefix(open)) }),
  takeLocks(),
  ...members.map(({ back }) => back.promise),
]);
lost.openFiles = await first.countMissing(others.map(({ open }) => open));
console.log(JSON.stringify(lost));
process.exit(0);
