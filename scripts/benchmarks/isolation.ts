/**
 * Measures tenant isolation. Tenant B creates, reads and fsyncs in its own mount, while tenant A (or a peer without a certificate) attacks
 * their shared storage node.
 *
 * Everything runs on this machine, so A's processes and the shared disk also slow B down. There are therefore three phases: idle; A attacks
 * another node ("beside", which shows the machine's share of the slowdown); and A attacks B's node. A's client runs at nice 19, because it
 * would normally have its own machine. Figures are medians over the rounds, each with new nodes and a new mount.
 *
 *     bun scripts/benchmarks/isolation.ts [seconds of each phase, default 4] [rounds, default 3] [words of attacks' names ...]
 */
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readCredentialsFile } from "../../src/crypto/credentials.ts";
import { makeDelta } from "../../src/node/metadata/testing/deltas.ts";
import { MIB, SESSION_ID_BYTES } from "../../src/protocol/limits.ts";
import { inodeKey, inodePrefix, regionKey } from "../../src/protocol/model/record-keys.ts";
import { NodeClient } from "../../src/transport/rpc-client/node-client.ts";
import { isMounted, until } from "./filesystems.ts";

const KISEKI = join(import.meta.dir, "../../dist/kiseki");
const NS = "default";
const SETTLE_MS = 2_000;
const WARM_SECONDS = 4;
const OPERATIONS = ["create", "fsync", "read"];
const TIMES = ["idle", "beside", "attacked"] as const;

/** B's workload. Each output line has an operation and its latency in milliseconds. */
const PROBE = `
import mmap, os, sys, time
directory, seconds = sys.argv[1], float(sys.argv[2])
page = mmap.mmap(-1, 65536); page.write(os.urandom(65536))
def timed(name, call):
    begin = time.perf_counter(); result = call()
    print(name, (time.perf_counter() - begin) * 1000); return result
big = os.open(directory + "/big", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
os.pwritev(big, [page], 0); os.fsync(big)
end = time.monotonic() + seconds; i = 0
while time.monotonic() < end:
    i += 1
    fd = timed("create", lambda: os.open(f"{directory}/{os.getpid()}-{i}", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
    os.write(fd, b"x" * 4096); timed("fsync", lambda: os.fsync(fd)); os.close(fd)
    timed("read", lambda: os.preadv(big, [page], 0))
    os.unlink(f"{directory}/{os.getpid()}-{i}")
`;

import { median } from "./median.ts";

/** An attack that needs preparation calls `ready` to start B's measurement. For the others it starts at once. */
type Attack = (signal: AbortSignal, connectAs: () => Promise<NodeClient>, addr: string, ready: () => void) => Promise<void>;

const value = (bytes: number) => new Uint8Array(bytes).fill(7);
const chunkId = (a: number, b: number) => {
  const id = new Uint8Array(32).fill(a & 0xff);
  new DataView(id.buffer).setUint32(4, a);
  new DataView(id.buffer).setUint32(8, b);
  return id;
};

/** Keeps `width` calls in flight on each of `clients` connections, until the attack is aborted. */
async function flood(
  signal: AbortSignal,
  clients: NodeClient[],
  width: number,
  call: (client: NodeClient) => Promise<unknown>,
): Promise<void> {
  const one = async (client: NodeClient) => {
    while (!signal.aborted) {
      await call(client).then(
        () => done++,
        () => Bun.sleep(1),
      );
    }
  };
  await Promise.all(clients.flatMap((client) => Array.from({ length: width }, () => one(client))));
}

let lastDelta = 0;
/** The attacker's completed requests or, without a certificate, its attempts. */
let done = 0;
const commit = (client: NodeClient, parts: Parameters<typeof makeDelta>[1]) =>
  client.call("commit", { ns: NS, delta: makeDelta(++lastDelta, parts) });

const ATTACKS: Record<string, Attack> = {
  "gets of one record, 4 MiB an answer": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    await commit(clients[0] as NodeClient, { puts: [{ key: inodeKey(99), link: 0, chunks: [], value: value(MIB) }] });
    await flood(signal, clients, 64, (client) => client.call("get", { ns: NS, keys: [1, 2, 3].map(() => inodeKey(99)) }));
  },
  "lookups, 1,024 records each": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    const keys = Array.from({ length: 1_024 }, (_, i) => inodeKey(1_000 + i));
    await flood(signal, clients, 64, (client) => client.call("get", { ns: NS, keys }));
  },
  "deltas of 1,000 records": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    await flood(signal, clients, 8, (client) =>
      commit(client, {
        puts: Array.from({ length: 1_000 }, (_, i) => ({ key: inodeKey(1_000 + i), link: 0, chunks: [], value: value(200) })),
      }),
    );
  },
  "batches of 250 new files": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    let ino = 1_000;
    await flood(signal, clients, 1, (client) =>
      commit(client, { puts: Array.from({ length: 250 }, () => ({ key: inodeKey(ino++), link: 0, chunks: [], value: value(4_096) })) }),
    );
  },
  "durable deltas of 3 MiB": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    await flood(signal, clients, 4, (client) =>
      commit(client, {
        durable: true,
        puts: Array.from({ length: 3 }, (_, i) => ({ key: inodeKey(1_000 + i), link: 0, chunks: [], value: value(MIB) })),
      }),
    );
  },
  "a delete of 256 x 8,192 references": async (signal, connectAs, _addr, ready) => {
    const client = await connectAs();
    const chunks = Array.from({ length: 8_192 }, (_, i) => chunkId(1, i));
    for (let i = 0; i < chunks.length; i += 256) {
      await Promise.all(chunks.slice(i, i + 256).map((id) => client.call("chunkPut", { id }, { body: [value(100)] })));
    }
    // Inode numbers are not reused, because a deleted inode cannot be written.
    let first = 100;
    const refer = async () => {
      for (let region = 0; region < 256; region++) {
        await commit(client, { puts: [{ key: regionKey(first + (region % 8), region), link: 0, chunks, value: value(10) }] });
      }
    };
    await refer();
    ready();
    while (!signal.aborted) {
      await commit(client, { deletePrefixes: Array.from({ length: 8 }, (_, ino) => inodePrefix(first + ino)) });
      done++;
      first += 8;
      await refer();
    }
  },
  "chunks of 4 MiB": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 8 }, connectAs));
    let n = 0;
    await flood(signal, clients, 8, (client) => {
      const id = chunkId(5, n++);
      return client.call("chunkPut", { id }, { body: [value(4 * MIB)] }).then(() => client.call("chunkRelease", { ids: [id] }));
    });
  },
  "namespaces, made and used": async (signal, connectAs) => {
    const clients = await Promise.all(Array.from({ length: 4 }, connectAs));
    let n = 0;
    await flood(signal, clients, 8, async (client) => {
      const ns = `n${n++ % 2_000}`;
      await client.call("namespaceCreate", { name: ns }).catch(() => undefined);
      const puts = [{ key: inodeKey(99), link: 0, chunks: [], value: value(200) }];
      await client.call("commit", { ns, delta: makeDelta(++lastDelta, { puts }) });
    });
  },
  "connections that say nothing": async (signal, _connectAs, addr) => {
    const [host, port] = addr.split(":") as [string, string];
    const sockets = new Set<ReturnType<typeof connect>>();
    let n = 0;
    while (!signal.aborted) {
      if (sockets.size >= 5_000) {
        await Bun.sleep(10);
        continue;
      }
      const socket = connect({ host, port: Number(port), localAddress: `127.0.0.${2 + (n++ % 8)}` });
      sockets.add(socket);
      done++;
      socket.on("error", () => undefined);
      socket.on("close", () => sockets.delete(socket));
      if (n % 50 === 0) await Bun.sleep(1);
    }
    for (const socket of sockets) socket.destroy();
  },
  "headers of 8 MiB before hello": async (signal, _connectAs, addr) => {
    const [host, port] = addr.split(":") as [string, string];
    const body = Buffer.alloc(8 * MIB);
    const one = () =>
      new Promise<void>((resolve) => {
        done++;
        const socket = connect({ host, port: Number(port) }, () => socket.write(body));
        socket.on("error", () => undefined).on("close", () => resolve());
        setTimeout(() => socket.destroy(), 500);
      });
    while (!signal.aborted) await Promise.all(Array.from({ length: 16 }, one));
  },
};

if (process.argv[2] === "attack") await attack(process.argv.slice(3));
else await main(Number(process.argv[2] ?? 4), Number(process.argv[3] ?? 3), process.argv.slice(4));
process.exit();

async function attack([name = "", addr = "", credentialsFile = ""]: string[]): Promise<void> {
  const { ca, cert, key } = await readCredentialsFile(credentialsFile, async () => "");
  const stop = new AbortController();
  process.stdin.on("end", () => stop.abort()).resume();
  const connectAs = async () => {
    const sessionId = crypto.getRandomValues(new Uint8Array(SESSION_ID_BYTES));
    const options = { role: "meta", clientVersion: "bench", requestTimeoutMs: 120_000, connectTimeoutMs: 30_000 } as const;
    const client = new NodeClient({ addrs: [addr], tls: { ca, cert, key }, sessionId, ...options });
    await client.connect();
    return client;
  };
  process.on("exit", () => console.log(`done ${done}`));
  await Promise.race([
    ATTACKS[name]?.(stop.signal, connectAs, addr, () => console.log("ready")),
    new Promise((resolve) => stop.signal.addEventListener("abort", resolve)),
  ]);
}

async function main(seconds: number, rounds: number, words: string[]): Promise<void> {
  console.log(
    `| A does | ${OPERATIONS.map((op) => `${op}: p50 idle | beside | attacked | p99 idle | beside | attacked | ratio`).join(" | ")} | longest: idle | attacked | A did |`,
  );
  console.log(`|---|${OPERATIONS.map(() => "--:|--:|--:|--:|--:|--:|--:").join("|")}|--:|--:|--:|`);
  for (const name of Object.keys(ATTACKS)) {
    if (words.length > 0 && !words.some((word) => name.includes(word))) continue;
    const measured: Round[] = [];
    for (let i = 0; i < rounds; i++) measured.push(await measure(name, seconds));
    const figures = OPERATIONS.flatMap((op) => {
      const at = (part: number) => TIMES.map((time) => median(measured.map((round) => quantile(round[time].get(op), part))));
      const [idle = 0, , attacked = 0] = at(0.99);
      return [...at(0.5), ...at(0.99), attacked / idle].map((figure) => figure.toFixed(1));
    });
    const longest = (["idle", "attacked"] as const).map((time) =>
      median(measured.map((round) => Math.max(...OPERATIONS.map((op) => quantile(round[time].get(op), 1))))).toFixed(0),
    );
    console.log(`| ${[name, ...figures, ...longest, median(measured.map(({ done }) => done))].join(" | ")} |`);
  }
}

type Round = Record<(typeof TIMES)[number], Times> & { done: number };

/** Uses new nodes and a new mount, so that one attack's leftovers do not affect the next. */
async function measure(name: string, seconds: number): Promise<Round> {
  const work = mkdtempSync(join(tmpdir(), "kiseki-isolation-"));
  const mountpoint = join(work, "mnt");
  mkdirSync(mountpoint);
  const nodes = [await startNode(join(work, "node")), await startNode(join(work, "other"))] as const;
  try {
    const [node, other] = nodes;
    const log = ["--log-file", join(work, "mount.log")];
    const b = ["--data-addr", node.addr, "--credentials", node.tenant("b")];
    // With write-behind, a create would not reach the node at all.
    // Runs in the foreground: the kernel shares a core among sessions first (sched_autogroup), so A's low priority would have no effect
    // against a daemon.
    const mount = ["mount", mountpoint, "--foreground", ...b, "--cache-mode", "bypass", "-o", "wsync", ...log];
    Bun.spawn([KISEKI, ...mount], { stdout: "ignore", stderr: "inherit" });
    await until("B mounts", () => isMounted(mountpoint));
    // JIT warm-up. The p99 of a new mount and node is three times as high, which would flatter every ratio.
    await probe(mountpoint, WARM_SECONDS);
    const idle = await probe(mountpoint, seconds);
    const beside = await attacked(name, other, () => probe(mountpoint, seconds));
    other.child.kill();
    await other.child.exited;
    const under = await attacked(name, node, () => probe(mountpoint, seconds));
    return { idle, beside: beside.times, attacked: under.times, done: under.done };
  } finally {
    Bun.spawnSync([KISEKI, "umount", mountpoint]);
    for (const { child } of nodes) child.kill();
    for (const { child } of nodes) await child.exited;
    rmSync(work, { recursive: true, force: true });
  }
}

interface Node {
  child: Bun.Subprocess;
  addr: string;
  /** Creates a tenant, and returns its credentials file. */
  tenant: (name: string) => string;
}

async function startNode(directory: string): Promise<Node> {
  const serve = ["serve", "--data-dir", directory, "--listen", "127.0.0.1:0", "--log-level", "error"];
  const child = Bun.spawn([KISEKI, ...serve], { stdout: "ignore", stderr: "inherit" });
  const listen = join(directory, "listen");
  while (!existsSync(listen)) await Bun.sleep(50);
  const tenant = (name: string): string => {
    const file = `${directory}-${name}.json`;
    run(["tenant", "create", name, "--ca", join(directory, "pki"), "--out", file]);
    return file;
  };
  return { child, addr: readFileSync(listen, "utf8").trim(), tenant };
}

/** The result of `measureB` while A attacks a node, and the amount of work that A completed. */
async function attacked(name: string, node: Node, measureB: () => Promise<Times>): Promise<{ times: Times; done: number }> {
  const command = ["nice", "-n", "19", process.execPath, import.meta.path, "attack", name, node.addr, node.tenant("a")];
  const attacker = Bun.spawn(command, { stdin: "pipe", stdout: "pipe", stderr: "inherit" });
  const said = attacker.stdout.pipeThrough(new TextDecoderStream()).getReader();
  if (name.includes("references")) await said.read();
  else await Bun.sleep(SETTLE_MS);
  const times = await measureB();
  // An attack that died or was always refused proves nothing.
  if (attacker.exitCode !== null) throw new Error(`${name}: the attacker ended before its time`);
  attacker.stdin.end();
  let heard = "";
  for (let part = await said.read(); !part.done; part = await said.read()) heard += part.value;
  await attacker.exited;
  const done = Number(/done (\d+)/.exec(heard)?.[1] ?? 0);
  if (done === 0) throw new Error(`${name}: the attacker got nothing done`);
  return { times, done };
}

function run(args: string[]): void {
  const { exitCode, stderr } = Bun.spawnSync([KISEKI, ...args]);
  if (exitCode !== 0) throw new Error(`kiseki ${args[0]}: ${stderr}`);
}

type Times = Map<string, number[]>;

async function probe(directory: string, seconds: number): Promise<Times> {
  const child = Bun.spawn(["python3", "-c", PROBE, directory, String(seconds)], { stdout: "pipe", stderr: "inherit" });
  const times: Times = new Map();
  for (const line of (await new Response(child.stdout).text()).trim().split("\n")) {
    const [op = "", ms = ""] = line.split(" ");
    times.set(op, [...(times.get(op) ?? []), Number(ms)]);
  }
  if ((await child.exited) !== 0) throw new Error("tenant B's work failed");
  for (const list of times.values()) list.sort((a, b) => a - b);
  return times;
}

function quantile(sorted: number[] | undefined, part: number): number {
  return sorted?.[Math.floor(part * (sorted.length - 1))] ?? Number.NaN;
}
