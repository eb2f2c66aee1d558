/** The Worker of vacuum-copy.ts. It gets a database's path, and responds with null, or with the reason why it has not rewritten it. */
import { messageOf } from "#common/message-of.ts";
import { diskSpace } from "#node/disk/disk-space.ts";
import { connectImmutable } from "../tables/database.ts";
import { rewrittenPath, usedBytes, vacuumInto } from "./rewrite.ts";

declare const self: Worker;

function vacuum(path: string): string | null {
  try {
    using db = connectImmutable(path);
    // A full disk would fail the tenants' writes.
    if (usedBytes(db) >= diskSpace(path).freeBytes) return `the disk of ${path} needs ${usedBytes(db)} free bytes for a second copy`;
    vacuumInto(db, rewrittenPath(path));
    return null;
  } catch (error) {
    return messageOf(error);
  }
}

self.onmessage = ({ data }: MessageEvent<string>): void => self.postMessage(vacuum(data));
