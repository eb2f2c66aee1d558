/** The rule for a command that has both a --ca within a data directory and an address from the environment or config.toml. */
import { GivenOptions } from "#common/config/mount-config.ts";
import type { GivenOption } from "#common/config/mount-options.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { formatAddress } from "#common/protocol/address.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { type Comparison, compareSites } from "./compare-sites.ts";
import { requireNodeOf } from "./node-address.ts";

/** What a command does to its site. */
export type Effect = "reads" | "changes";

export interface Intent {
  readonly effect: Effect;
  /** The command can work on the directory itself, whose node may be stopped. */
  readonly usesDirectory: boolean;
}

/** Returns the command's --data-addr, or null if it is to work on the directory. @throws CommandError, ConfigError; Error, one line */
export async function chooseNode(directory: DataDirectory, configured: GivenOption, intent: Intent): Promise<string | null> {
  const { effect, usesDirectory } = intent;
  const comparison = await compareSites(directory, new GivenOptions([[configured]]).require("data_addr").map(formatAddress));
  const { site, verdict } = comparison;
  if (verdict === "same") {
    if (usesDirectory && (site.isRunning || comparison.addresses.length === 0)) return null;
    const addresses = new Set([...(site.address === null ? [] : [site.address]), ...comparison.addresses]);
    return addresses.size > 0 ? [...addresses].join() : await requireNodeOf(directory);
  }
  const conflict = describeConflict(directory, configured, comparison);
  const choices = `give --data-dir ${directory.path} instead of --ca, or add --data-addr ${configured.text}`;
  const warn = (used: string): void => void process.stderr.write(`kiseki: warning: ${conflict}; using ${used}. To choose, ${choices}\n`);
  if (verdict === "unknown" && effect === "reads") {
    warn(configured.text);
    return configured.text;
  }
  if (effect === "reads" && (usesDirectory || site.address !== null)) {
    warn(directory.path);
    return usesDirectory ? null : site.address;
  }
  const isDown = verdict === "silent" || (verdict === "different" && !site.isRunning);
  throw new CommandError(isDown ? ExitStatus.unreachable : ExitStatus.usage, `${conflict}; ${choices}`);
}

function describeConflict({ path }: DataDirectory, { text, source }: GivenOption, comparison: Comparison): string {
  const address = `${text} (from ${source})`;
  if (comparison.verdict === "unknown") return `${path}: cannot tell whether ${address} belongs to its site`;
  const subject = comparison.site.isRunning ? `${path}:` : `${path}: its storage node is not running, and`;
  if (comparison.verdict === "silent")
    return `${subject} ${address} may belong to another site, as it does not respond (${comparison.reason})`;
  return `${subject} ${address} belongs to another site, such as a copy or its original`;
}
