/** What the benchmarks are made of. A table has scenarios, and a scenario measures its rows on several subjects. */
import type { DelayRelay } from "#test/support/node/delay-relay.ts";
import type { S3Meter } from "#test/support/stores/s3-meter.ts";

/** How a job uses its files: each once from start to end, all of each in any order, parts of some MiB, or small parts. */
export type Access = "sequential" | "whole" | "ranges" | "random";

export interface MountOptions {
  /** For a row that reads from kiseki's L2. Otherwise L2 is on tmpfs, which stands in for the disk of a separate compute node. */
  readonly cacheOnDisk?: boolean;
  /** A snapshot of the present state, where the filesystem can mount one. Nothing is written after that. */
  readonly snapshot?: boolean;
  /** kiseki's node restarts too, with an empty chunk cache. */
  readonly coldServer?: boolean;
  /** An ordinary user mounts kiseki, which uses only the features of Linux 6.8, as on Ubuntu 24.04. It needs `cacheOnDisk`. */
  readonly asUser?: boolean;
  /** For a peer that must be tuned for each job. */
  readonly access?: Access;
}

/** A running filesystem. cleanUp() ends it. */
export interface Filesystem {
  readonly path: string;
  /** Between the server and all its clients. Absent: they connect directly. */
  readonly relay?: DelayRelay;
  /** In front of its object store. Absent: it has none. */
  readonly store?: S3Meter;
  /** Flushes, and starts a new client with empty caches. */
  remount(options?: MountOptions): Promise<void>;
  /** Mounts the same files with a further client, as another machine would. */
  another?(): Promise<Filesystem>;
  /** Copies a directory to the local disk. Absent: the filesystem cannot stage. */
  stage?(name: string): Promise<void>;
  /** The process that serves the mount. Absent: it is not kiseki's. */
  pid?(): Promise<number>;
  /** Copies a local tree to a name in its root without the mount, and returns the seconds. Absent: cp must do it. */
  importTree?(source: string, name: string): Promise<number>;
}

/** A column of a table. */
export interface Subject {
  readonly name: string;
  /** It runs a binary of kiseki, so that --against can give it another. */
  readonly isKiseki: boolean;
  start(binary: string): Promise<Filesystem>;
}

export interface Row {
  readonly name: string;
  readonly unit: string;
}

export interface Round {
  readonly filesystem: Filesystem;
  /** Differs in each round, and counts from 0. */
  readonly number: number;
  /** Applies --size to a count. */
  scaled(count: number): number;
  record(row: string, value: number): void;
}

export interface Scenario {
  readonly rows: readonly Row[];
  /** Default: all of the table's. */
  readonly subjects?: readonly Subject[];
  /** Runs for each subject before the rounds. */
  prepare?(round: Round): Promise<void>;
  round(round: Round): Promise<void>;
}

export interface Table {
  readonly name: string;
  /** Ratios are to the first. */
  readonly subjects: readonly Subject[];
  readonly scenarios: readonly Scenario[];
}

export function rowsOf(unit: string, ...names: string[]): Row[] {
  return names.map((name) => ({ name, unit }));
}
