/**
 * Forwards signals to the command, once each. A signal can be sent to kiseki run alone (kill, Slurm's proctrack/cgroup) or to a whole process group or
 * cgroup (Ctrl-C, systemd, proctrack/linuxproc). In the second case the command has it already, and a second copy would interrupt its last checkpoint.
 *
 * The receiver of a signal cannot tell the two cases apart. A witness can: an idle child with these signals blocked, in which a signal to the whole group
 * stays pending.
 */
import { closeSync } from "node:fs";
import { constants } from "node:os";
import { JOB_SIGNALS } from "#common/process/lifecycle/stop-signal.ts";
import { procStatus } from "#common/process/system/proc-files.ts";
import { createPipe, spawn } from "#ffi/libc/spawn.ts";
import { processInfo } from "./children.ts";
import { ownStrings } from "./inheritance.ts";

type Signal = NodeJS.Signals;

/** A cgroup is signalled one process at a time. The witness gets its signal within this time. */
const BROADCAST_MS = 100;

const bitOf = (signal: Signal): bigint => 1n << BigInt(constants.signals[signal] - 1);

/** A signal set of proc_pid_status(5); empty if the process has exited. */
function signalsOf(pid: number, field: "SigIgn" | "ShdPnd"): bigint {
  return BigInt(`0x${procStatus(pid)?.(field)[0] ?? 0}`);
}

interface Witness {
  readonly pid: number;
  /** The witness exits when this is closed, so it never outlives kiseki run. */
  readonly writeEnd: number;
}

/** Returns null if the witness cannot be started. Every signal is then forwarded. */
function startWitness(): Witness | null {
  const { readEnd, writeEnd } = createPipe();
  try {
    const blocked = JOB_SIGNALS.map((signal) => constants.signals[signal]);
    return { pid: spawn({ argv: [Buffer.from("cat")], env: ownStrings("environ"), stdin: readEnd, blocked }), writeEnd };
  } catch {
    closeSync(writeEnd);
    return null;
  } finally {
    closeSync(readEnd);
  }
}

export function sendSignal(pid: number, signal: Signal): void {
  try {
    process.kill(pid, signal);
  } catch {
    // The process has exited, or has changed its user.
  }
}

export class SignalRelay {
  /** Returns the pids that signals go to now. */
  targets: () => readonly number[] = () => [];
  /** The signals received so far, in order of their first arrival. */
  readonly received = new Set<Signal>();
  /** Whether SIGTERM was sent to kiseki run alone, so that the command's own children have not seen it. */
  isTermForwarded = false;

  readonly #interruption = new AbortController();
  #witness = startWitness();
  /** Signals that a witness had pending and that #relay has not handled yet. */
  #witnessed = 0n;
  readonly #relaying = new Map<Signal, Promise<void>>();

  constructor() {
    // A signal that the caller ignores, as nohup does, stays ignored here and in the command.
    const ignored = signalsOf(process.pid, "SigIgn");
    for (const signal of JOB_SIGNALS) {
      if ((ignored & bitOf(signal)) !== 0n) continue;
      process.on(signal, () => {
        this.received.add(signal);
        this.#interruption.abort();
        if (!this.#relaying.has(signal)) this.#relaying.set(signal, this.#relay(signal));
      });
    }
  }

  /** It is aborted when the first signal arrives. */
  get interrupted(): AbortSignal {
    return this.#interruption.signal;
  }

  get witnessPid(): number | null {
    return this.#witness?.pid ?? null;
  }

  /** Resolves when every signal that has arrived is handled. */
  async settled(): Promise<void> {
    // Handlers run in the event loop's next turn.
    await Bun.sleep(1);
    await Promise.all(this.#relaying.values());
  }

  async #relay(signal: Signal): Promise<void> {
    await Bun.sleep(BROADCAST_MS);
    this.#relaying.delete(signal);
    const isBroadcast = this.#takeWitnessed(signal);
    if (signal === "SIGTERM" && !isBroadcast) this.isTermForwarded = true;
    const ownGroup = processInfo(process.pid)?.group;
    for (const pid of this.targets()) {
      // A command that has left the process group, as timeout(1) does, misses a signal to the group.
      if (!isBroadcast || processInfo(pid)?.group !== ownGroup) sendSignal(pid, signal);
    }
  }

  #takeWitnessed(signal: Signal): boolean {
    const old = this.#witness;
    if (old !== null && signalsOf(old.pid, "ShdPnd") !== 0n) {
      // A pending signal cannot be cleared from outside: the next one needs a new witness.
      this.#witness = startWitness();
      this.#witnessed |= signalsOf(old.pid, "ShdPnd");
      closeSync(old.writeEnd);
    }
    const isWitnessed = (this.#witnessed & bitOf(signal)) !== 0n;
    this.#witnessed &= ~bitOf(signal);
    return isWitnessed;
  }
}
