/** The parsed options of `kiseki tenant`. */
import type { ChunksOptions } from "../shared/options/chunks-options.ts";
import type { NodeOptions } from "../shared/options/node-options.ts";

export interface TenantCreateOptions {
  readonly ca: string;
  readonly out: string;
  readonly days: string;
  readonly passphrase?: boolean;
  readonly passphraseFile?: string;
  readonly passphraseCommand?: string;
}

export interface TenantRenewOptions {
  readonly ca: string;
  readonly credentials: string;
  readonly days: string;
  readonly fromIssuer?: boolean;
}

export interface TenantIssuerOptions {
  readonly ca: string;
  readonly credentials: string;
  readonly expires: string;
  readonly label?: string;
  readonly out: string;
  readonly json?: boolean;
}

export interface TenantGrantOptions extends Partial<NodeOptions> {
  readonly ca?: string;
  readonly namespace: string[];
  readonly readOnly?: boolean;
  readonly snapshot?: string;
  readonly snapshots?: boolean;
  readonly expires: string;
  readonly label?: string;
  readonly out: string;
  readonly json?: boolean;
}

export interface TenantGrantsOptions extends Partial<NodeOptions> {
  readonly ca?: string;
  readonly json?: boolean;
}

export interface TenantRevokeOptions extends Partial<NodeOptions> {
  readonly ca?: string;
  readonly serial?: string[];
  readonly label?: string;
  readonly user?: string;
  readonly all?: boolean;
  readonly force?: boolean;
  readonly keepGrants?: boolean;
}

export interface TenantRotateOptions extends NodeOptions {
  readonly rewrite?: boolean;
  readonly rate: string;
  readonly json?: boolean;
}

export interface TenantReplaceKeyOptions extends Partial<NodeOptions> {
  readonly ca: string;
  readonly out: string;
  readonly days: string;
  readonly newPassphraseFile?: string;
  readonly newPassphraseCommand?: string;
  readonly force?: boolean;
}

export interface TenantLimitOptions extends Partial<NodeOptions> {
  readonly dataDir?: string;
  readonly ca?: string;
  readonly namespace?: string;
  readonly bytes?: string;
  readonly inodes?: string;
  readonly namespaces?: string;
  readonly json?: boolean;
}

export interface TenantPassphraseOptions {
  readonly passphraseFile?: string;
  readonly passphraseCommand?: string;
  readonly newPassphraseFile?: string;
  readonly newPassphraseCommand?: string;
  readonly remove?: boolean;
}

export interface TenantShredOptions extends NodeOptions {
  readonly ca?: string;
  readonly yes?: boolean;
}

export interface TenantPlaceOptions extends ChunksOptions {
  readonly dataDir: string;
}
