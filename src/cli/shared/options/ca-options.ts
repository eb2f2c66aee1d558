/** --ca, and --data-dir, which replaces --ca and --data-addr on a node's host. A command's action sees only --ca and --data-addr. */
import { type Command, Option } from "commander";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { UsageError } from "../usage-error.ts";

interface Variant {
  readonly required?: boolean;
  /** The command needs the running node, so --data-dir also supplies --data-addr. */
  readonly connects?: boolean;
}

/** Call it before withNodeOptions, so that the address of another node in the environment or config.toml does not apply. */
export function withCaOptions(command: Command, description: string, { required = false, connects = false }: Variant = {}): Command {
  const replaced = connects ? "--ca and --data-addr" : "--ca";
  return command
    .addOption(new Option("--data-dir <dir>", `data directory of a node on this host, in place of ${replaced}`).conflicts("ca"))
    .option("--ca <dir>", description)
    .hook("preAction", async () => {
      const { dataDir, ca } = command.opts<{ dataDir?: string; ca?: string }>();
      if (required && (dataDir ?? ca) === undefined) throw new UsageError("give --data-dir DIR on a node's host, or --ca DIR");
      if (dataDir !== undefined) command.setOptionValueWithSource("ca", await resolveDataDir(command, dataDir, connects), "cli");
    });
}

/** Adds --data-dir to a command that needs a node's address, but not its CA. Call it before withNodeOptions. */
export function withDataDir(command: Command): Command {
  return command
    .option("--data-dir <dir>", "data directory of a node on this host, in place of --data-addr")
    .hook("preAction", async () => {
      const { dataDir } = command.opts<{ dataDir?: string }>();
      if (dataDir !== undefined) await resolveDataDir(command, dataDir, true);
    });
}

/** Removes --data-dir, sets --data-addr if the command connects, and returns the node's pki directory. @throws CommandError */
async function resolveDataDir(command: Command, dataDir: string, connects: boolean): Promise<string> {
  const { requireDataDirectory } = await import("../connect/own-node.ts");
  const directory = requireDataDirectory(dataDir);
  command.setOptionValueWithSource("dataDir", undefined, "cli");
  if (connects) await useNodeOf(command, directory, "required");
  return directory.pki;
}

/**
 * Selects the node that runs in the directory, unless --data-addr was typed. With "optional", a stopped node leaves the command without an
 * address, and "none" is for a command that works on the directory itself. @throws CommandError
 */
export async function useNodeOf(command: Command, directory: DataDirectory, need: "required" | "optional" | "none"): Promise<void> {
  if (command.getOptionValueSource("dataAddr") === "cli") return;
  const { nodeAddressOf, requireNodeOf } = await import("../connect/node-address.ts");
  const address = need === "none" ? null : await (need === "required" ? requireNodeOf : nodeAddressOf)(directory);
  command.setOptionValueWithSource("dataAddr", address ?? undefined, "cli");
}

export function withRequiredCa(command: Command): Command {
  return withCaOptions(command, "pki directory of a node; required without --data-dir", { required: true });
}
