// @needs libfabric-dev
/** RMA between two endpoints of one process, by each provider that runs everywhere: libfabric's net and tcp over TCP, and shm. */
import { afterEach, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { freePort } from "#test/support/free-port.ts";
import { IS_LONG } from "#test/support/long.ts";
import type { MemoryRegion } from "../fabric-endpoint.ts";
import { MappedMemory } from "../libc/memory.ts";
import { Libfabric } from "./libfabric.ts";
import { fabricDevices, RdmEndpoint } from "./rdm-endpoint.ts";

const MIB = 1024 * 1024;
const TIMEOUT_MS = 4_000;
const OPERATIONS = 32;
const REOPENINGS = IS_LONG ? 50 : 10;
const DROPPED_POLL_MS = 5;
/** The bytes of `pattern` repeat after this many. */
const PATTERN_BYTES = 65_536;
/** Fills the memory that no transfer may change. */
const UNTOUCHED = 0xee;

const lib = new Libfabric();
/** test/rdma/libfabric-versions.long.test.ts runs this file on other versions of the library, which have other providers. */
const PROVIDERS = (process.env.KISEKI_TEST_LIBFABRIC_PROVIDERS ?? "net,tcp;ofi_rxm,shm").split(",");
const IP_PROVIDERS = PROVIDERS.filter((provider) => provider !== "shm");
const [ANY = ""] = IP_PROVIDERS;
const opened: Disposable[] = [];
afterEach(() => {
  for (const one of opened.splice(0).reverse()) one[Symbol.dispose]();
});

/** The endpoint that initiates transfers, and the one whose memory they target. */
class Pair {
  readonly node: RdmEndpoint;
  readonly client: RdmEndpoint;
  readonly buffer: MemoryRegion & { memory: MappedMemory };
  readonly slots: MemoryRegion & { memory: MappedMemory };
  readonly peer: bigint;
  /** The pause between two polls for completions. */
  pauseMs = 0;

  constructor(provider: string, bytes = 4 * MIB + 64, readsAfterWrite = false) {
    const source = provider === "shm" ? null : "127.0.0.1";
    // Memory must outlive the endpoints that registered it.
    const memory = [new MappedMemory(bytes), new MappedMemory(bytes)] as const;
    opened.push(...memory);
    this.node = new RdmEndpoint(lib, { provider, source, operations: OPERATIONS, readsAfterWrite });
    opened.push(this.node);
    this.client = new RdmEndpoint(lib, { provider, source, operations: OPERATIONS });
    opened.push(this.client);
    this.buffer = { ...this.node.register(memory[0], "local"), memory: memory[0] };
    this.slots = { ...this.client.register(memory[1], "remote"), memory: memory[1] };
    this.peer = this.node.insert(this.client.name).peer;
  }

  /** Runs the node's operations until all have completed. @returns their errors, by operation number */
  run(count: number, start: (operation: number) => boolean): Map<number, Error | null> {
    const ended = new Map<number, Error | null>();
    const onCompletion = (operation: number, error: Error | null) => void ended.set(operation, error);
    const deadline = performance.now() + TIMEOUT_MS;
    const step = () => {
      this.node.poll(onCompletion);
      this.client.poll(() => undefined);
      if (this.pauseMs > 0) Bun.sleepSync(this.pauseMs);
      if (performance.now() > deadline) throw new Error(`${ended.size} of ${count} operations have ended`);
    };
    for (let operation = 0; operation < count; operation++) while (!start(operation)) step();
    while (ended.size < count) step();
    return ended;
  }

  write(offset: number, length: number, at = offset, key = this.slots.key): Error | null {
    const { node, buffer, peer, slots } = this;
    return this.run(1, (op) => node.write(op, buffer, offset, length, peer, slots.base + BigInt(at), key)).get(0) ?? null;
  }

  read(offset: number, length: number, at = offset, key = this.slots.key): Error | null {
    const { node, buffer, peer, slots } = this;
    return this.run(1, (op) => node.read(op, buffer, offset, length, peer, slots.base + BigInt(at), key)).get(0) ?? null;
  }
}

/** shm, and tcp in libfabric 1.11, drop a refused operation without telling the initiator. Only a deadline detects that. */
function expectRefused(provider: string, pair: Pair, write: () => Error | null): void {
  if (provider === "shm" || lib.version === "1.11") {
    pair.pauseMs = DROPPED_POLL_MS;
    expect(write).toThrow("0 of 1");
  } else expect(write()).not.toBeNull();
}

function pattern(bytes: Uint8Array, seed: number): void {
  for (let i = 0; i < PATTERN_BYTES; i++) bytes[i] = (i * 31 + seed + (i >> 8)) & 0xff;
  for (let filled = PATTERN_BYTES; filled < bytes.length; filled *= 2) bytes.copyWithin(filled, 0, filled);
}

const isUntouched = (bytes: Uint8Array): boolean => Buffer.alloc(bytes.length, UNTOUCHED).equals(bytes);

for (const provider of PROVIDERS) {
  test(`${provider}: RMA reads and writes of any size and alignment leave adjacent bytes unchanged`, () => {
    const pair = new Pair(provider);
    const { buffer, slots } = pair;
    for (const [length, offset] of [
      [1, 0],
      [1, 4_095],
      [17, 3],
      [4_096, 0],
      [65_552, 13],
      [MIB, 7],
      [4 * MIB, 0],
      [4 * MIB, 64],
    ] as const) {
      pattern(buffer.memory.bytes, length);
      slots.memory.bytes.fill(UNTOUCHED);
      expect(pair.write(offset, length)).toBeNull();
      const got = slots.memory.bytes;
      expect(Buffer.compare(got.subarray(offset, offset + length), buffer.memory.bytes.subarray(offset, offset + length))).toBe(0);
      expect(isUntouched(got.subarray(0, offset))).toBeTrue();
      expect(isUntouched(got.subarray(offset + length))).toBeTrue();
      pattern(slots.memory.bytes, length + 1);
      buffer.memory.bytes.fill(0);
      expect(pair.read(offset, length)).toBeNull();
      expect(Buffer.compare(got.subarray(offset, offset + length), buffer.memory.bytes.subarray(offset, offset + length))).toBe(0);
    }
  }, 60_000);

  test(`${provider}: many operations at a time, each with its own bytes`, () => {
    const pair = new Pair(provider);
    const { node, buffer, slots, peer } = pair;
    const part = 100_000;
    for (let op = 0; op < OPERATIONS; op++) buffer.memory.bytes.fill(op + 1, op * part, (op + 1) * part);
    const ended = pair.run(OPERATIONS, (op) => node.write(op, buffer, op * part, part, peer, slots.base + BigInt(op * part), slots.key));
    expect([...ended.values()].every((error) => error === null)).toBeTrue();
    const all = OPERATIONS * part;
    expect(Buffer.compare(slots.memory.bytes.subarray(0, all), buffer.memory.bytes.subarray(0, all))).toBe(0);
  }, 60_000);

  test(`${provider}: a wrong key or an address outside is an error, and changes nothing`, () => {
    for (const [at, wrongKey] of [
      [0, true],
      [5 * MIB, false],
    ] as const) {
      const pair = new Pair(provider);
      pattern(pair.buffer.memory.bytes, 1);
      pair.slots.memory.bytes.fill(UNTOUCHED);
      const key = wrongKey ? pair.slots.key ^ 0x5555n : pair.slots.key;
      expectRefused(provider, pair, () => pair.write(0, 65_536, at, key));
      expect(isUntouched(pair.slots.memory.bytes)).toBeTrue();
    }
  }, 60_000);

  test(`${provider}: opening and closing endpoints leaks no descriptor`, () => {
    const descriptors = () => readdirSync("/proc/self/fd").length;
    const one = () => {
      const pair = new Pair(provider, 65_536);
      expect(pair.write(0, 1_000)).toBeNull();
      for (const each of opened.splice(0).reverse()) each[Symbol.dispose]();
    };
    one();
    const before = descriptors();
    for (let i = 0; i < REOPENINGS; i++) one();
    expect(descriptors()).toBeLessThanOrEqual(before + 1);
  }, 120_000);
}

test.each(IP_PROVIDERS)("%s, without delivery completion: a write ends only when its bytes are in the peer's memory", (provider) => {
  const pair = new Pair(provider, MIB, true);
  const { node, buffer, slots, peer } = pair;
  // Connects.
  expect(pair.write(0, 1)).toBeNull();
  buffer.memory.bytes.fill(7);
  const ended: number[] = [];
  const onCompletion = (operation: number) => void ended.push(operation);
  expect(node.write(5, buffer, 0, 1_000, peer, slots.base, slots.key)).toBeTrue();
  // The provider completes the write as soon as the socket has it. The target is not polled, so it has stored nothing.
  for (let i = 0; i < 1_000; i++) node.poll(onCompletion);
  expect(ended).toEqual([]);
  while (ended.length === 0) {
    pair.client.poll(() => undefined);
    node.poll(onCompletion);
  }
  expect(ended).toEqual([5]);
  expect(slots.memory.bytes.subarray(0, 1_001)).toEqual(new Uint8Array(1_001).fill(7, 0, 1_000));
  const all = pair.run(OPERATIONS, (op) => node.write(op, buffer, op, op + 1, peer, slots.base + BigInt(2_000 + 100 * op), slots.key));
  expect([...all.values()]).toEqual(Array(OPERATIONS).fill(null));
  expectRefused(provider, pair, () => pair.write(0, 1_000, 0, slots.key ^ 1n));
});

test("a provider layered over the named one is not mistaken for it", () => {
  expect(fabricDevices(lib, "tcp", "127.0.0.1").map(({ provider }) => provider)).not.toContain("tcp;ofi_rxm");
});

test("a missing provider has no devices, and the error names it", () => {
  expect(fabricDevices(lib, "no_such_provider")).toEqual([]);
  expect(() => new RdmEndpoint(lib, { provider: "no_such_provider", source: null, operations: 1 })).toThrow("no_such_provider");
  expect(fabricDevices(lib, ANY, "127.0.0.1").length).toBeGreaterThan(0);
});

test("a missing library gives an error", () => {
  expect(() => new Libfabric("libfabric-that-is-not-there.so.1")).toThrow();
});

test("loading the library leaves the SIGTERM handler in place", async () => {
  const program = `
    const { Libfabric } = await import(${JSON.stringify(`${import.meta.dir}/libfabric.ts`)});
    const { fabricDevices } = await import(${JSON.stringify(`${import.meta.dir}/rdm-endpoint.ts`)});
    process.on("SIGTERM", () => process.exit(42));
    fabricDevices(new Libfabric(), "net", "127.0.0.1");
    process.kill(process.pid, "SIGTERM");
    setTimeout(() => process.exit(1), 5_000);
  `;
  expect(await Bun.spawn([process.execPath, "-e", program], { stdout: "ignore", stderr: "inherit" }).exited).toBe(42);
});

test.each(IP_PROVIDERS)(
  "%s: an invalid peer address is rejected or unreachable, and harmless",
  async (provider) => {
    const closedPort = await freePort();
    const unreachable = [2, 0, closedPort >> 8, closedPort & 255, 127, 0, 0, 1];
    const pair = new Pair(provider);
    const { node, buffer } = pair;
    const free = Array.from({ length: OPERATIONS }, (_, i) => i);
    const ended: (Error | null)[] = [];
    const onCompletion = (operation: number, error: Error | null) => {
      free.push(operation);
      ended.push(error);
    };
    for (let i = 0; i < 1_000; i++) {
      const name = crypto.getRandomValues(new Uint8Array(1 + (i % 60)));
      // No address family has this bit, so a random name leads to no other host or port.
      name[0] |= 0x80;
      if (i % 3 === 0 && provider === "shm") name.set(node.name.subarray(0, Math.min(4, name.length)));
      else if (i % 3 !== 2 && name.length >= unreachable.length) name.set(unreachable);
      try {
        const { peer } = node.insert(name);
        const operation = free.pop();
        if (operation !== undefined && !node.write(operation, buffer, 0, 1_000, peer, 0n, 5n)) free.push(operation);
        node.poll(onCompletion);
        node.remove(peer);
      } catch {
        // Refused.
      }
      node.poll(onCompletion);
    }
    expect(ended.every((error) => error !== null)).toBeTrue();
    expect(pair.write(0, 10_000)).toBeNull();
  },
  60_000,
);
