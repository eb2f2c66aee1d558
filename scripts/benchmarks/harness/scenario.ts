/** What the benchmarks are made of. A table has scenarios, and a scenario measures its rows on several subjects. */
import type { DelayRelay } from "#test/support/node/delay-relay.ts";
import type { S3Meter } from "#test/support/stores/s3-meter.ts";
import type { Caller } from "./user.ts";

/** How a job uses its files: each once from start to end, all of each in any order, parts of some MiB, or small parts. */
export type Access = "sequential" | "whole" | "ranges" | "random";

export interface MountOptions {
  /** Puts the client's cache on the disk, for a row that reads it. Otherwise it is on tmpfs, which stands in for the disk of a separate compute node. */
  readonly cacheOnDisk?: boolean;
  /** A snapshot of the present state, where the filesystem can mount one. Nothing is written after that. */
  readonly snapshot?: boolean;
  /** kiseki's node restarts too, with an empty chunk cache. */
  readonly coldServer?: boolean;
  /** The next job's access, for a peer that must be tuned for each job. */
  readonly access?: Access;
  /** Root raises the read-ahead of a user's mount of kiseki, as Slurm's Prolog does. */
  readonly hasPrologReadAhead?: boolean;
}

/** A `kiseki run` whose command has started, and waits. cleanUp() ends it. */
export interface Job {
  /** The job's mountpoint. */
  readonly path: string;
  /** The directory of the job's pool, and of any kept pools. */
  readonly cachePath: string;
  /** The process that serves the mount. */
  readonly pid: number;
  /** The `kiseki run` process. */
  readonly runPid: number;
  end(): Promise<void>;
}

/** The jobs of one machine. They share only their kept pools. */
export interface Jobs {
  /** Runs `kiseki run --stage` on the snapshot that remount() has created, and resolves when the command has started. */
  start(dataset: string): Promise<Job>;
  /** Leaves the machine as it was before its first job. No job may be running. */
  deleteKeptPools(): Promise<void>;
}

/** A running filesystem. cleanUp() ends it. */
export interface Filesystem extends Caller {
  readonly path: string;
  /** The relay between the server and all its clients. Absent: they connect directly. */
  readonly relay?: DelayRelay;
  /** The meter in front of the filesystem's object store. Absent: it has no store. */
  readonly store?: S3Meter;
  /** Absent: the filesystem is not kiseki. */
  readonly jobs?: Jobs;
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
  /** Whether the subject runs a binary of kiseki, so that --against can give it another. */
  readonly isKiseki: boolean;
  start(binary: string): Promise<Filesystem>;
}

export interface Row {
  readonly name: string;
  readonly unit: string;
  /** The row repeats the job of another row with other settings. The means leave it out, so that each job counts once. */
  readonly isRepeat?: boolean;
}

/** One subject with one binary, in one round. */
export interface Contender {
  /** The subject's name. */
  readonly subject: string;
  readonly filesystem: Filesystem;
  /** The round's number, which counts from 0. */
  readonly number: number;
  /** Applies --size to a count. */
  scaled(count: number): number;
  record(row: string, value: number): void;
}

/** A scenario's round runs each of its steps on all contenders, before it starts the next step. */
export interface Round {
  /** The round's number, which counts from 0. */
  readonly number: number;
  /** Runs a step that is not timed on all contenders at once. */
  together(step: (contender: Contender) => Promise<unknown>): Promise<void>;
  /** Runs a timed step on one contender after the other, each on an idle machine. `bytes`: the data that it moves at full size. */
  inTurn(step: (contender: Contender) => Promise<unknown>, bytes?: number): Promise<void>;
}

export interface Scenario {
  readonly rows: readonly Row[];
  /** The scenario's subjects. Absent: all of the table's. */
  readonly subjects?: readonly Subject[];
  /**
   * The number of rounds, unless --rounds gives one. The README's rows get the most, and slow scenarios the fewest.
   * A published speed needs an even number of turns. Otherwise its median is that of the more frequent order of the contenders.
   */
  readonly rounds: number;
  /** Runs before the rounds. */
  prepare?(round: Round): Promise<void>;
  round(round: Round): Promise<void>;
}

export interface Table {
  readonly name: string;
  /** The first subject that runs kiseki is the base of all ratios. */
  readonly subjects: readonly Subject[];
  /** Whether the base's figures are left out, because another table has those of the same workloads. */
  readonly hasOnlyRatios?: boolean;
  /** Whether the figures of kiseki's other configurations are printed too, and not only their ratios to the base. */
  readonly hasVariantFigures?: boolean;
  readonly scenarios: readonly Scenario[];
}

/** The rounds of a scenario in which each contender runs everything in one turn. */
export function wholeTurns(rounds: number, turn: (contender: Contender) => Promise<void>): Pick<Scenario, "rounds" | "round"> {
  return { rounds, round: (round) => round.inTurn(turn) };
}

/** `count` mounts of the same files, of which `first` is one. */
export async function clientsOf(first: Filesystem, count: number): Promise<Filesystem[]> {
  if (first.another === undefined) throw new Error(`${first.path}: this filesystem has only one client`);
  const mounts = [first];
  while (mounts.length < count) mounts.push(await first.another());
  return mounts;
}

export function rowsOf(unit: string, ...names: string[]): Row[] {
  return names.map((name) => ({ name, unit }));
}
