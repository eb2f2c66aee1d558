/** Messages between RdmaThread and its Worker. Bodies stay in the shared buffers. */

import type { FabricOptions } from "#common/protocol/fabric/options.ts";
import type { FabricOffer } from "#common/protocol/messages.ts";
import type { FileRange } from "#ffi/fabric-endpoint.ts";

/** A segment of the buffers. */
export interface BufferMemory {
  readonly address: number;
  readonly bytes: number;
}

/** Place `bytes` at `offset` of a segment in the peer's memory, or fetch them from there. */
export interface Transfer {
  readonly kind: "transfer";
  readonly job: number;
  readonly peer: number;
  readonly direction: "place" | "fetch";
  /** The segment's address. */
  readonly segment: number;
  readonly offset: number;
  /** The bytes to place, instead of those in the segment. The Worker closes the descriptor. */
  readonly file?: FileRange | undefined;
  readonly bytes: number;
  readonly address: bigint;
  readonly key: bigint;
}

export type ToRdmaWorker =
  | { readonly kind: "start"; readonly providers: readonly ProviderStart[]; readonly memory: BufferMemory }
  | { readonly kind: "register" | "deregister"; readonly id: number; readonly memory: BufferMemory }
  | { readonly kind: "peer"; readonly id: number; readonly provider: string; readonly domain: string; readonly name: Uint8Array }
  | { readonly kind: "forget"; readonly id: number }
  | Transfer
  | { readonly kind: "stop" };

export interface ProviderStart {
  readonly name: string;
  readonly source: string | null;
  readonly options?: FabricOptions;
  /** Where tcp-direct listens. Absent: at any free port. */
  readonly port?: number;
}

/** The endpoints that could be opened, and why others could not. */
export interface Started {
  readonly kind: "started";
  readonly opened: readonly FabricOffer[];
  readonly failed: readonly { readonly provider: string; readonly reason: string }[];
}

export type FromRdmaWorker =
  | Started
  /** The response to the message with this id. An admitted peer's has `name`, the node's end, which the peer must accept. */
  | { readonly kind: "response"; readonly id: number; readonly name?: Uint8Array; readonly error: string | null }
  | { readonly kind: "done"; readonly job: number; readonly error: string | null }
  /** The Worker has closed its endpoints, on request or after an exception. */
  | { readonly kind: "stopped"; readonly reason: string };
