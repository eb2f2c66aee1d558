// @needs libfabric-dev
/** A thread's fabric and a sink, for tests with real nodes in the same process. */

import { createHash } from "node:crypto";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { findEventLoopFd } from "#common/process/system/event-loop-fd.ts";
import { NO_FABRIC_OPTIONS } from "#common/protocol/fabric/options.ts";
import { until } from "#test/support/deadline.ts";
import type { CheckedSink } from "../chunk-node.ts";
import type { RdmaPath } from "../rdma-path.ts";
import { type RdmaSettings, ThreadFabric } from "../thread-fabric.ts";
import { TransferCounts } from "../transfer-counts.ts";

/**
 * The providers to test. For other hardware, the environment gives comma-separated libfabric provider names, and our address on that
 * fabric.
 */
export const TEST_PROVIDERS = (process.env.KISEKI_TEST_FABRICS ?? "net,tcp;ofi_rxm,tcp-direct").split(",");
export const FABRIC_ADDRESS = process.env.KISEKI_TEST_FABRIC_ADDRESS ?? "127.0.0.1";

export interface TestThread {
  readonly fabric: ThreadFabric;
  /** The lines that the thread has logged. */
  readonly said: string[];
  readonly counts: TransferCounts;
}

export function testThread(providers: readonly string[], more: Partial<RdmaSettings> = {}): TestThread {
  const choice = { providers, isNamed: true, source: FABRIC_ADDRESS, options: NO_FABRIC_OPTIONS, probed: null, failed: [] };
  const said: string[] = [];
  const counts = new TransferCounts();
  const fabric = new ThreadFabric({ ...choice, slots: 8, worker: 0, ...more }, findEventLoopFd(), (line) => said.push(line), counts);
  return { fabric, said, counts };
}

export async function untilOpen(path: RdmaPath): Promise<void> {
  await until(async () => {
    await path.open();
    return path.isOpen;
  }, "the path to open");
}

/** A sink that keeps its data. `finish` can be set to reject it. */
export class BufferSink implements CheckedSink {
  readonly length: number;
  readonly bytes: Buffer;
  readonly #isWrong: boolean;
  at = 0;

  constructor(length: number, isWrong = false) {
    this.length = length;
    this.bytes = Buffer.alloc(length);
    this.#isWrong = isWrong;
  }

  begin(): void {
    this.at = 0;
  }

  write(bytes: Uint8Array): void {
    this.bytes.set(bytes, this.at);
    this.at += bytes.length;
  }

  finish(): void {
    if (this.#isWrong) throw new IntegrityError("not what it should be");
  }
}

export function idOf(body: Uint8Array): Uint8Array {
  return new Uint8Array(createHash("sha256").update(body).digest());
}
