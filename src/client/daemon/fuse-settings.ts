/** Translates a mount's options and its cache policy into the settings of its FUSE session. */

import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import { showsReaders } from "#client/cache/images/image-file.ts";
import { lockPath } from "#client/cache/pool/pool-record.ts";
import type { MountOptions } from "#client/fuse/run.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { isInUserNamespace } from "#common/process/system/user-namespace.ts";

/** fusermount3 refuses these; a user's mount is nosuid,nodev whatever fstab says. */
const ROOT_ONLY_FLAGS = ["dev", "suid"];

export function fuseSettings(config: MountConfig, source: string, opened: OpenedFilesystem): Omit<MountOptions, "log"> {
  const isImmutable = config.snapshot !== null;
  return {
    mountpoint: config.mountpoint,
    source: config.fsName ?? source,
    subtype: config.subtype,
    attrTimeoutSec: opened.settings.attrTimeoutMs / 1_000,
    entryTimeoutSec: opened.settings.entryTimeoutMs / 1_000,
    negativeTimeoutSec: opened.settings.entryTimeoutMs / 1_000,
    uid: config.uid,
    gid: config.gid,
    anonymous: config.anonymous,
    isImmutable,
    skipsOpen: config.skipsOpen,
    readOnly: config.readOnly,
    allowOther: config.allowOther,
    allowIdmap: config.allowIdmap,
    acls: config.acls,
    nonEmpty: config.nonEmpty,
    readAheadBytes: config.readAheadBytes,
    writebackCache: config.writebackCache,
    locks: { flock: !["flock", "all"].includes(config.localLock), posix: !["posix", "all"].includes(config.localLock) },
    // Only the reply to an OPEN can name a backing file.
    passthrough: config.passthrough && !isImmutable && canPassThrough(opened),
    sharedMappings: config.sharedMmap === "local",
    generic: config.kernelFlags.filter((flag) => process.geteuid?.() === 0 || !ROOT_ONLY_FLAGS.includes(flag)),
  };
}

/** Whether FUSE passthrough can work. Only the host's root may register backing files, and the kernel cannot decrypt them. */
function canPassThrough({ client: { pool }, settings }: OpenedFilesystem): boolean {
  return (
    process.geteuid?.() === 0 &&
    !isInUserNamespace() &&
    settings.cacheMode !== "bypass" &&
    pool?.key === undefined &&
    (pool === null || showsReaders(lockPath(pool.path)))
  );
}
