/** The default locations of configuration files and credentials. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { homeDirectory } from "#common/process/home-directory.ts";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { ConfigError } from "./config-error.ts";

export const SITE_DIRECTORY = "/etc/kiseki";

/** The user's configuration directory, then the site's. */
export function configDirectories(): string[] {
  const home = homeDirectory();
  const own = process.env.XDG_CONFIG_HOME || (home === null ? null : join(home, ".config"));
  return [...(own === null ? [] : [join(own, "kiseki")]), SITE_DIRECTORY];
}

/** TENANT.json in the first of the configuration directories that has it. @throws ConfigError when neither does. */
export function findCredentials(tenant: string): string {
  if (!TENANT_NAME_PATTERN.test(tenant)) throw new ConfigError(`${tenant}: not a tenant name; use a-z, 0-9, and ".", "_", "-" inside`);
  const places = configDirectories().map((directory) => join(directory, `${tenant}.json`));
  const found = places.find((path) => existsSync(path));
  if (found === undefined) {
    throw new ConfigError(`no credentials of tenant ${tenant} in ${places.join(" or ")}: put them there, or use --credentials FILE`);
  }
  return found;
}
