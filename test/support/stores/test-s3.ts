/** A real S3 server behind a meter. It is MinIO, which starts in a second; on a machine without micromamba it is Ceph's radosgw. */
import type { TlsOptions } from "node:tls";
import { TestCeph } from "./ceph.ts";
import { BUCKET, startMinio } from "./conda-s3.ts";
import type { S3Server } from "./s3-buckets.ts";
import { S3Meter } from "./s3-meter.ts";

/** For a hook that calls `start`, which may have to install MinIO or start Ceph. */
export const S3_START_MS = 240_000;

export class TestS3 implements S3Server {
  readonly meter: S3Meter;
  readonly bucket: string;
  /** For the processes that use the store. */
  readonly environment: S3Server["environment"];
  /** The same server without the meter. */
  readonly direct: S3Server;

  private constructor(direct: S3Server, bucket: string, meter: S3Meter) {
    this.direct = direct;
    this.bucket = bucket;
    this.meter = meter;
    this.environment = direct.environment;
  }

  /** cleanUp() ends it. `ceph`: one that the test file runs anyway. With `tls`, the meter's clients use HTTPS. */
  static async start(ceph?: TestCeph, tls?: TlsOptions): Promise<TestS3> {
    if (ceph === undefined && Bun.which("micromamba") !== null) {
      const minio = await startMinio();
      return new TestS3(minio, BUCKET, await S3Meter.open(minio.endpoint, tls));
    }
    const { settings, s3Environment: environment } = ceph ?? (await TestCeph.start());
    return new TestS3({ endpoint: settings.S3_ENDPOINT, environment }, settings.S3_BUCKET, await S3Meter.open(settings.S3_ENDPOINT, tls));
  }

  get endpoint(): string {
    return this.meter.url;
  }

  /** The options of `kiseki serve` or `kiseki cluster init` for chunks below `prefix`. */
  args(prefix: string): string[] {
    return ["--chunks", `s3://${this.bucket}/${prefix}`, "--s3-endpoint", this.endpoint];
  }
}
