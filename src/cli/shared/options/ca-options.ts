/** --ca, and --data-dir, which replaces --ca and --data-addr on a node's host. A command's action sees only --ca and --data-addr. */
import { type Command, Option } from "commander";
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
  const { pkiOf, requireOwnNode } = await import("../connect/own-node.ts");
  const pki = pkiOf(dataDir);
  command.setOptionValue("dataDir", undefined);
  if (connects && command.getOptionValueSource("dataAddr") !== "cli")
    command.setOptionValueWithSource("dataAddr", requireOwnNode(pki), "cli");
  return pki;
}

export function withRequiredCa(command: Command): Command {
  return withCaOptions(command, "pki directory of a node; required without --data-dir", { required: true });
}
