/** The parsed options of `kiseki backup` and `kiseki restore`. */

/** Connection settings for an S3 store. */
export interface PlaceOptions {
  readonly s3Endpoint?: string | undefined;
  readonly s3Region?: string | undefined;
  readonly s3Credentials?: string | undefined;
  readonly insecureStore?: boolean | undefined;
}

export interface BackupOptions extends PlaceOptions {
  readonly dataDir: string;
  readonly cluster?: string;
  readonly to: string;
  readonly keep?: string;
  readonly retries?: string;
  readonly verify?: boolean;
  readonly force?: boolean;
  readonly json?: boolean;
}

export interface RestoreOptions extends PlaceOptions {
  readonly from: string;
  readonly dataDir?: string;
  readonly chunks?: string;
  readonly chunksS3Endpoint?: string;
  readonly chunksS3Region?: string;
  readonly chunksS3Credentials?: string;
  readonly backup?: string;
  readonly tenant?: string;
  readonly namespace?: string;
  readonly revocationsFrom?: readonly string[];
  readonly reviveShredded?: readonly string[];
  readonly inPlace?: boolean;
  readonly ca?: string;
  readonly cephConf?: string;
  readonly cephUser?: string;
  readonly list?: boolean;
  readonly check?: boolean;
  readonly json?: boolean;
}
