/** How two inodes of one type differ. Access and change times do not count, nor does a directory's mtime, which follows its entries. */
import { ROOT_INO } from "#common/protocol/limits.ts";
import { FileType } from "../records/inode-record.ts";
import { isDevice } from "../records/spare-fields.ts";
import { XattrDigest } from "../records/xattr-sum.ts";
import { RETENTION_XATTR } from "../trash/recorded-retention.ts";
import { hasSameContent, type StoredFile } from "./same-content.ts";

/** `content` also stands for a link's target and a device's number, and `xattrs` includes ACLs. */
export type ChangedField = "content" | "mode" | "owner" | "mtime" | "xattrs" | "flags";

/** @throws FsError */
export async function changedFields(before: StoredFile, after: StoredFile): Promise<ChangedField[]> {
  const [a, b] = [before.attributes, after.attributes];
  const type = a.mode & FileType.MASK;
  const fields: ChangedField[] = [];
  if (type === FileType.REGULAR && !(await hasSameContent(before, after))) fields.push("content");
  if (type === FileType.SYMLINK ? a.target !== b.target : isDevice(type) && a.rdev !== b.rdev) fields.push("content");
  if (a.mode !== b.mode) fields.push("mode");
  if (a.uid !== b.uid || a.gid !== b.gid) fields.push("owner");
  if (type !== FileType.DIRECTORY && (a.mtimeSec !== b.mtimeSec || a.mtimeNsec !== b.mtimeNsec)) fields.push("mtime");
  if (a.xattrSum !== b.xattrSum && (await listedXattrSum(before)) !== (await listedXattrSum(after))) fields.push("xattrs");
  if (a.flags !== b.flags) fields.push("flags");
  return fields;
}

async function listedXattrSum({ shard, number, attributes: { fileId, xattrSum } }: StoredFile): Promise<string> {
  if (number !== ROOT_INO) return xattrSum;
  return XattrDigest.of((await shard.xattrs({ number, fileId })).found).with(RETENTION_XATTR, null).sum;
}
