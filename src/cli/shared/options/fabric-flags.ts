/** --fabric-pkey, --fabric-sl, --fabric-tclass and --fabric-auth-key for commands that take no mount options. */
import { type Command, Option } from "commander";
import { longOption } from "#common/config/mount-options.ts";
import { usageError } from "#common/process/failure.ts";
import { FABRIC_OPTIONS, FABRIC_VALUES, type FabricOptionName, type FabricOptions } from "#common/protocol/fabric/options.ts";

export interface FabricFlags {
  readonly fabricPkey?: string;
  readonly fabricSl?: string;
  readonly fabricTclass?: string;
  readonly fabricAuthKey?: string;
}

export function addFabricFlags(command: Command): void {
  for (const { name, value, env, description } of FABRIC_OPTIONS)
    command.addOption(new Option(`${longOption(name)} <${value}>`, description).env(env));
}

function parsed<T>(name: FabricOptionName, text: string | undefined, [expected, parse]: readonly [string, (text: string) => T | null]) {
  if (text === undefined || text === "") return null;
  const value = parse(text);
  if (value === null) throw usageError(`${longOption(name)} ${text}: expected ${expected}`);
  return value;
}

/** @throws CommandError */
export function fabricOptionsOf(flags: FabricFlags): FabricOptions {
  return {
    pkey: parsed("fabric_pkey", flags.fabricPkey, FABRIC_VALUES.fabric_pkey),
    serviceLevel: parsed("fabric_sl", flags.fabricSl, FABRIC_VALUES.fabric_sl),
    trafficClass: parsed("fabric_tclass", flags.fabricTclass, FABRIC_VALUES.fabric_tclass),
    authKey: parsed("fabric_auth_key", flags.fabricAuthKey, FABRIC_VALUES.fabric_auth_key),
  };
}
