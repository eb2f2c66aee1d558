/** The paths that each process of a mount opens on its main thread while it starts. */
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import type { MountConfig } from "#common/config/mount-config.ts";
import { avoidRuntimeDirectory, runtimeDirectory } from "#common/process/lifecycle/runtime-file.ts";
import type { PathPlaces } from "#common/process/system/path-places.ts";

export interface UsedPath {
  /** The option or variable that sets the path. */
  readonly name: string;
  readonly path: string;
  /** The directory that the process changes. null: it only reads the path. */
  readonly changes: string | null;
  /** Stops this process from using the path. Returns the settings that this overrides. */
  readonly disable: () => Partial<MountConfig>;
}

export function usedPaths(config: MountConfig, places: PathPlaces): UsedPath[] {
  const { cacheDir, cacheShared = null, pidFile, holder, httpTokenPath, httpCertificatePath } = config;
  const runtime = likelyRuntimeDirectory(places);
  const disableRuntime = (): Partial<MountConfig> => {
    avoidRuntimeDirectory();
    return {};
  };
  const all: (Omit<UsedPath, "path"> & { readonly path: string | null })[] = [
    { name: "cache_dir", path: cacheDir, changes: cacheDir, disable: () => ({ cacheDir: "", cacheL2MaxBytes: 0, cachePoolId: null }) },
    { name: "cache_shared", path: cacheShared, changes: null, disable: () => ({ cacheShared: null }) },
    { name: "pid_file", path: pidFile, changes: pidFile && dirname(pidFile), disable: () => ({ pidFile: null }) },
    { name: "holder", path: holder, changes: null, disable: () => ({ holder: null }) },
    { name: "http_token_file", path: httpTokenPath, changes: null, disable: () => ({ httpAddress: null }) },
    { name: "http_certificate", path: httpCertificatePath, changes: null, disable: () => ({ httpAddress: null }) },
    { name: "the runtime directory (XDG_RUNTIME_DIR or TMPDIR)", path: runtime, changes: runtime, disable: disableRuntime },
  ];
  return all.filter((used): used is UsedPath => used.path !== null && used.path !== "");
}

/** Takes a remote XDG_RUNTIME_DIR to exist, because testing that could hang. */
function likelyRuntimeDirectory(places: PathPlaces): string {
  return runtimeDirectory((path) => places.of(path) !== "local" || existsSync(path));
}
