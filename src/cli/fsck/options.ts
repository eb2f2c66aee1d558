/** The parsed options of `kiseki fsck`. */
export interface FsckOptions {
  readonly data?: boolean;
  readonly snapshots: boolean;
  readonly repair?: boolean;
  readonly credentials?: string;
  readonly credentialsCommand?: string;
  readonly passphraseFile?: string | undefined;
  readonly passphraseCommand?: string | undefined;
  readonly json?: boolean;
}
