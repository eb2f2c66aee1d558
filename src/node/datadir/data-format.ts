/**
 * The format of a data directory, kept as the user_version of node.db:
 *
 *     1 (no user_version)   records and chunks without file ids; docs/reference/COMPATIBILITY.md
 *     2                     no appends to records; becomes 3 as it is
 *     3                     the format of a new directory
 *     4                     shards may have snapshots; raised by the first one
 *     5                     pki/grants.db may hold the records of grants, and snapshots may have holds; raised when the records
 *                           outgrow their files, or by the first hold
 *     6                     chunks in an object store may have numbered names, which chunk-names.db records; raised by the first one
 *     1003 to 1006          format 3 to 6 with tenants that are still in format 1
 */

export const OLDEST_DATA_FORMAT = 1;
export const BASE_DATA_FORMAT = 3;
export const SNAPSHOT_DATA_FORMAT = 4;
export const GRANTS_DATA_FORMAT = 5;
export const HOLDS_DATA_FORMAT = 5;
export const RENAMED_DATA_FORMAT = 6;
export const NEWEST_DATA_FORMAT = RENAMED_DATA_FORMAT;
/** Releases without the migration refuse the sum as a newer format, so they neither serve nor collect an unmigrated tenant. */
export const MIGRATING_OFFSET = 1_000;

export function isMigratingFormat(format: number): boolean {
  return format >= MIGRATING_OFFSET + BASE_DATA_FORMAT && format <= MIGRATING_OFFSET + NEWEST_DATA_FORMAT;
}

export function isReadableFormat(format: number): boolean {
  return (format >= OLDEST_DATA_FORMAT && format <= NEWEST_DATA_FORMAT) || isMigratingFormat(format);
}

/** The error for data that isReadableFormat rejects. `what` names the object. */
export function newerFormatError(what: string, format: number): Error {
  const readable = `formats ${OLDEST_DATA_FORMAT} to ${NEWEST_DATA_FORMAT}`;
  return new Error(`${what}: its data has format ${format}, and this kiseki reads ${readable}: use a newer kiseki`);
}
