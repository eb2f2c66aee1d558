/** The credentials of a command that is given a mount, and connects to the node by itself. */
import { optionLayers } from "#common/config/config-file.ts";
import { type ClientConfig, GivenOptions } from "#common/config/mount-config.ts";
import type { NodeOptions } from "../options/node-options.ts";

/** The command line comes first, then the mount's file, then a command from the environment or config.toml. @throws ConfigError */
export function credentialsOfCommand(
  { credentials, credentialsCommand }: Pick<NodeOptions, "credentials" | "credentialsCommand">,
  fileOfMount: string | null,
): Pick<ClientConfig, "credentialsPath" | "credentialsCommand"> {
  if (credentialsCommand !== undefined) return { credentialsPath: null, credentialsCommand };
  const credentialsPath = credentials ?? fileOfMount;
  if (credentialsPath !== null) return { credentialsPath, credentialsCommand: null };
  return { credentialsPath, credentialsCommand: new GivenOptions(optionLayers()).read("credentials_command") };
}
