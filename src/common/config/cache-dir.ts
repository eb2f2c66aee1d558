/** The default cache_dir. */
import { uidForDefaultsIn } from "#common/process/system/user-namespace.ts";

/** The default cache directory is in /tmp, which every machine has. Each user gets their own, because a cache directory must be private. */
export function defaultCacheDir(): string {
  const uid = uidForDefaultsIn("/tmp");
  return uid === 0 ? "/tmp/kiseki-cache" : `/tmp/kiseki-cache-${uid}`;
}
