/** `rclone mount` of a bucket. No setting is best for all jobs, so each kind of access has its own. */
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { Access, Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { currentRclone } from "../harness/tools.ts";
import { giveToUser, readable } from "../harness/user.ts";
import { memoryDirectory } from "./daemon.ts";
import { mountPeer } from "./peers.ts";
import { startS3 } from "./s3.ts";

/** No request or checksum that the jobs can do without, and as many bytes of an upload in flight as kiseki has. */
const ALWAYS = `--config /dev/null --s3-provider Minio --s3-no-check-bucket --s3-disable-checksum --no-checksum --ignore-checksum
  --no-modtime --vfs-fast-fingerprint --dir-cache-time 1h --attr-timeout 1h --max-read-ahead 1M --s3-upload-concurrency 16`;
const FLAGS: Readonly<Record<Access, string>> = {
  // Only without the cache does close(2) wait for the upload.
  sequential: "--vfs-cache-mode off",
  whole: "--vfs-cache-mode full --vfs-read-chunk-streams 16 --vfs-read-chunk-size 4M",
  // A read that arrives out of order would cost a new request.
  ranges: "--vfs-cache-mode off --buffer-size 0 --vfs-read-chunk-size 5M --vfs-read-wait 0 --async-read=false",
  random: "--vfs-cache-mode off --buffer-size 0 --vfs-read-chunk-size 128K --vfs-read-wait 0 --async-read=false",
};

export function rcloneOnS3(delayMs: number): Subject {
  const start = async (): Promise<Filesystem> => {
    const [rclone, { s3, caFile }, memory] = [await readable(await currentRclone()), await startS3(delayMs), giveToUser(memoryDirectory())];
    const cache = join(memory, "cache");
    const env = {
      RCLONE_CA_CERT: await readable(caFile),
      RCLONE_S3_ENDPOINT: s3.endpoint,
      RCLONE_S3_ACCESS_KEY_ID: s3.environment.AWS_ACCESS_KEY_ID,
      RCLONE_S3_SECRET_ACCESS_KEY: s3.environment.AWS_SECRET_ACCESS_KEY,
      AWS_EC2_METADATA_DISABLED: "true",
    };
    const command = (path: string, { access = "sequential" }: MountOptions): string[] => {
      rmSync(cache, { recursive: true, force: true });
      return [rclone, "mount", ...`${ALWAYS} ${FLAGS[access]}`.split(/\s+/), "--cache-dir", cache, `:s3:${s3.bucket}/bench`, path];
    };
    return { ...(await mountPeer(command, { asUser: true }, env)), store: s3.meter };
  };
  return { name: "rclone", isKiseki: false, start };
}
