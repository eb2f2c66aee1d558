/**
 * The environment of a mount's processes. The loader and the libraries open the paths in some variables by themselves, on the main thread,
 * so those paths must not lead into the mount or onto a filesystem that can hang.
 */
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { PathPlaces } from "../system/path-places.ts";
import { ownEnvironment } from "./own-command.ts";

type Environment = Record<string, string>;

/** A fabric's library needs these to find its providers and dependencies. */
const LIBRARY_VARIABLES = ["LD_LIBRARY_PATH", "FI_PROVIDER_PATH", "RDMAV_DRIVERS", "IBV_DRIVERS"];
const PATH_VARIABLES = [
  ...LIBRARY_VARIABLES,
  ...["LD_PRELOAD", "LD_AUDIT", "PATH"],
  ...["TZ", "TZDIR", "LOCPATH", "GCONV_PATH", "NLSPATH", "HOSTALIASES", "RESOLV_HOST_CONF"],
  ...["ICU_DATA", "ICU_TIMEZONE_FILES_DIR", "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE", "SSL_CERT_DIR"],
];
/** The loader accepts a second separator in these variables (ld.so(8)). */
const SEPARATORS: Readonly<Record<string, RegExp>> = { LD_LIBRARY_PATH: /[:;]/, LD_PRELOAD: /[: ]/ };
const FABRIC_LIBRARIES = ["libfabric.so.1", "libibverbs.so.1"];
/** Marks a copy of a variable that still has its remote paths. */
const FOR_COMMANDS = "_KISEKI_FOR_COMMANDS_";

function entriesOf(environment: Environment, name: string): string[] {
  return environment[name]?.split(SEPARATORS[name] ?? ":") ?? [];
}

/** Removes entries from the variables `names`. A variable without further entries is unset. */
function without(environment: Environment, names: readonly string[], isUnwanted: (path: string) => boolean): Environment {
  const result = { ...environment };
  for (const name of names) {
    const entries = entriesOf(environment, name);
    const remaining = entries.filter((path) => !isUnwanted(path));
    if (remaining.length === entries.length) continue;
    if (remaining.every((path) => path === "")) delete result[name];
    else result[name] = remaining.join(":");
  }
  return result;
}

function outsideMount(environment: Environment, places: PathPlaces): Environment {
  return without(environment, PATH_VARIABLES, (path) => places.of(path) === "inside");
}

/** The environment for a mount's first process. It keeps remote library directories only if a fabric's library is in one of them. */
export function mountEnvironment(given: Environment, places: PathPlaces, mayUseFabric: boolean): Environment {
  const outside = outsideMount(given, places);
  const isRemote = (path: string): boolean => places.of(path) === "remote";
  const hasFabric = (directory: string): boolean => FABRIC_LIBRARIES.some((name) => existsSync(resolve("/", directory, name)));
  const needsRemoteLibraries =
    mayUseFabric &&
    (entriesOf(outside, "FI_PROVIDER_PATH").some(isRemote) || entriesOf(outside, "LD_LIBRARY_PATH").filter(isRemote).some(hasFabric));
  const needed = needsRemoteLibraries ? LIBRARY_VARIABLES : [];
  const others = PATH_VARIABLES.filter((name) => !needed.includes(name));
  const result = without(without(outside, others, isRemote), needed, (path) => places.of(path, true) === "inside");
  for (const name of others) if (result[name] !== outside[name]) result[FOR_COMMANDS + name] = outside[name] ?? "";
  return result;
}

/** The environment for a later process of a mount. A link or a bind mount may have led a path into the mount since its start. */
export function restartEnvironment(mountpoint: string): Environment {
  return outsideMount(ownEnvironment(), new PathPlaces(mountpoint));
}

/** The environment for a user's command, which may need remote software. No call on the mount waits for such a command. */
export function commandEnvironment(environment: Environment = ownEnvironment()): Environment {
  const result = { ...environment };
  for (const name of PATH_VARIABLES.filter((name) => FOR_COMMANDS + name in result)) {
    result[name] = result[FOR_COMMANDS + name] ?? "";
    delete result[FOR_COMMANDS + name];
  }
  return result;
}
