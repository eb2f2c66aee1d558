/** Implements `kiseki doctor`. */

import { resolve } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { memoryBudget } from "#client/assembly/memory-budget.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { controlGroupLimits } from "#common/process/system/machine-size.ts";
import { withNode } from "../shared/connect/with-node.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";
import {
  allowOther,
  cacheDirectory,
  cacheEncryption,
  clock,
  type Diagnosis,
  deadMounts,
  fuseDevice,
  fusermount,
  kernel,
  lockedMemory,
  openFiles,
  requestTimeout,
} from "./checks.ts";
import { helpers } from "./helpers.ts";
import { addressSpace, memory, threads } from "./job-limits.ts";
import { updatedb } from "./updatedb.ts";

const NAME_COLUMNS = 14;
const WORDS = { well: "ok", could: "could be better", lacks: "MISSING" } as const;

interface DoctorOptions extends Partial<NodeOptions> {
  readonly cacheDir?: string;
  readonly json?: boolean;
}

/** @throws CommandError if a requirement is missing */
export async function doctorCommand(options: DoctorOptions): Promise<void> {
  const given = new GivenOptions(optionLayers());
  const cacheDir = options.cacheDir ?? given.require("cache_dir");
  const node = options.dataAddr === undefined ? null : await storageNode({ ...options, dataAddr: options.dataAddr }, given);
  const sizes = {
    cacheL1MaxBytes: given.require("cache_l1_max"),
    hasDefaultL1: given.isDefault("cache_l1_max"),
    transferWorkers: given.read("transfer_workers"),
  };
  const budget = memoryBudget(sizes, controlGroupLimits().memoryBytes);
  const found: Diagnosis[] = [
    fuseDevice(),
    fusermount(),
    allowOther(),
    ...kernel(given.read("skip_open") === true),
    requestTimeout(),
    openFiles(),
    lockedMemory(),
    memory(budget),
    addressSpace(),
    threads(),
    clock(),
    cacheDirectory(resolve(cacheDir), budget.cacheL1MaxBytes, options.cacheDir === undefined && given.isDefault("cache_dir")),
    cacheEncryption(given.read("cache_encryption"), node?.requiresEncryption ?? null),
    ...helpers(),
    updatedb(),
    ...(await deadMounts()),
  ];
  if (node !== null) found.push(node.diagnosis);
  for (const diagnosis of found) {
    const { name, state, found: text, cure } = diagnosis;
    if (options.json === true) process.stdout.write(`${JSON.stringify(diagnosis)}\n`);
    else
      process.stdout.write(
        `${name.padEnd(NAME_COLUMNS)} ${WORDS[state]}: ${printable(text)}${cure === null ? "" : `\n${" ".repeat(NAME_COLUMNS)} -> ${cure}`}\n`,
      );
  }
  const missing = found.filter(({ state }) => state === "lacks").map(({ name }) => name);
  if (missing.length > 0) throw new CommandError(ExitStatus.failure, `kiseki can't mount here: ${missing.join(", ")}; see above`);
}

async function storageNode(
  options: DoctorOptions & { readonly dataAddr: string },
  given: GivenOptions,
): Promise<{ diagnosis: Diagnosis; requiresEncryption: boolean | null }> {
  const name = "storage node";
  const namespaces = given.require("namespace");
  const subject = { namespaces: namespaces === "all" ? [] : namespaces, workload: given.read("workload") ?? "" };
  try {
    return await withNode(options, async (client) => {
      const begin = performance.now();
      await client.call("ping", {});
      const found = `${options.dataAddr} responds in ${(performance.now() - begin).toFixed(1)} ms`;
      // A grant may lack the configured namespace, which is no fault of the node.
      const requiresEncryption = await client.call("policyGet", subject).then(
        ({ response }) => response.policy.encryption_required === true,
        () => null,
      );
      return { diagnosis: { name, state: "well", found, cure: null }, requiresEncryption };
    });
  } catch (error) {
    const [found, ...cure] = failureOf(error).message.split("; ");
    const remedy = cure.join("; ") || "see docs/operate/TROUBLESHOOTING.md";
    return { diagnosis: { name, state: "lacks", found: found ?? "", cure: remedy }, requiresEncryption: null };
  }
}
