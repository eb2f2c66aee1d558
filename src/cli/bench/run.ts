/** Implements `kiseki bench`. */
import { mkdtemp } from "node:fs/promises";
import { join } from "node:path";
import { parseQuantity, parseSize } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { adviceFor } from "./advice.ts";
import { type Measure, measure, removeDirectory } from "./measure.ts";

const MIB = 1024 ** 2;
const SIZE_MAX_BYTES = 2 ** 40;
const FILES_MAX = 1_000_000;
const WHAT_COLUMNS = 30;
const VALUE_COLUMNS = 10;

interface BenchOptions {
  readonly size: string;
  readonly files: string;
  readonly json?: boolean;
}

/** @throws CommandError, and system errors */
export async function benchCommand(text: string, options: BenchOptions): Promise<void> {
  const size = parseSize(options.size);
  if (size === null || size < MIB || size > SIZE_MAX_BYTES) throw usageError(`--size ${options.size}: expected 1M to 1T`);
  const files = parseQuantity(options.files);
  if (files === null || files < 1 || files > FILES_MAX) throw usageError(`--files ${options.files}: expected 1 to ${FILES_MAX}`);
  const stop = untilStopped();
  const directory = await mkdtemp(join(resolveMountpoint(text), ".kiseki-bench-"));
  try {
    await measure(directory, {
      bigBytes: Math.ceil(size / MIB) * MIB,
      files,
      stop,
      onMeasure: (found) => print(found, options.json === true),
    });
  } catch (error) {
    if (stop.aborted) throw new CommandError(ExitStatus.failure, "interrupted", { cause: error });
    throw error;
  } finally {
    await removeDirectory(directory);
  }
}

function print(found: Measure, json: boolean): void {
  const advice = adviceFor(found);
  if (json) {
    process.stdout.write(`${JSON.stringify({ ...found, advice })}\n`);
    return;
  }
  const value = found.value.toFixed(found.value >= 100 ? 0 : 1);
  process.stdout.write(
    `${found.what.padEnd(WHAT_COLUMNS)} ${value.padStart(VALUE_COLUMNS)} ${found.unit}${advice === null ? "" : `\n  slow: ${advice}`}\n`,
  );
}
