/** Where --to and --from lead: a folder, or s3://BUCKET/PREFIX. */
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { parseChunksPlace } from "../../config/chunks-place.ts";
import { FolderStore } from "../../node/backup/folder-store.ts";
import type { BackupStore } from "../../node/backup/store.ts";
import { DataFolder } from "../../node/data-folder.ts";
import { CommandError, ExitStatus } from "../../process/failure.ts";
import { checkS3Endpoint } from "../shared/chunks-options.ts";
import type { PlaceOptions } from "./options.ts";

const REGION_DEFAULT = "us-east-1";

export interface BackupPlace {
  readonly store: BackupStore;
  /** For messages. */
  readonly name: string;
}

/** @throws CommandError */
export async function openPlace(option: "--to" | "--from", text: string, options: PlaceOptions): Promise<BackupPlace> {
  if (!text.startsWith("s3://")) {
    const name = resolve(text);
    if (option === "--from" && !existsSync(name)) throw new CommandError(ExitStatus.failure, `${name}: no such folder`);
    return { store: new FolderStore(name), name };
  }
  const place = parseChunksPlace(text);
  if (place?.kind !== "s3") throw new CommandError(ExitStatus.usage, `${option}: expected a folder, or s3://BUCKET/PREFIX`);
  const { s3Endpoint, s3Credentials } = options;
  checkS3Endpoint(s3Endpoint, options.insecureStore);
  // Loaded only where there is an S3 store.
  const [{ S3Client }, { S3Credentials }, { S3Store }] = await Promise.all([
    import("../../node/chunks/s3/s3-client.ts"),
    import("../../node/chunks/s3/s3-credentials.ts"),
    import("../../node/backup/s3-store.ts"),
  ]);
  const region = process.env.AWS_REGION ?? process.env.AWS_DEFAULT_REGION ?? REGION_DEFAULT;
  const credentials = new S3Credentials(s3Credentials === undefined ? null : resolve(s3Credentials));
  const client = new S3Client({ bucket: place.store, endpoint: s3Endpoint ?? null, region }, credentials);
  return { store: new S3Store(client, place.path), name: text };
}

/** For metadata on its way, with the wrapped keys: beside the backups, or in the data folder, where the next backup and the node find what a killed one left. */
export function workFolder({ store, name }: BackupPlace, dataDir: string): string {
  return store instanceof FolderStore ? join(name, "work") : new DataFolder(dataDir).backupWork;
}
