/** The parsed options of `kiseki cluster`. */
import type { ChunksOptions } from "../shared/options/chunks-options.ts";

export interface ClusterInitOptions extends ChunksOptions {
  readonly etcd: string;
  readonly etcdCa?: string;
  readonly etcdCert?: string;
  readonly etcdKey?: string;
  readonly etcdUser?: string;
  readonly etcdPasswordFile?: string;
  readonly insecureEtcd?: boolean;
  readonly chunks: string;
  readonly replicas: string;
  readonly lease: string;
  readonly ca?: string;
  readonly out: string;
}

export interface ClusterOptions {
  readonly cluster: string;
}

export interface ClusterImportOptions extends ClusterOptions, Omit<ChunksOptions, "chunks"> {
  readonly dataDir: string;
  readonly nodeId: string;
  readonly restored?: boolean;
  readonly json?: boolean;
}

export interface ClusterRecoverOptions extends Omit<ClusterImportOptions, "restored"> {
  readonly from?: readonly string[];
  readonly fromStore?: boolean;
  readonly out: string;
  readonly force?: boolean;
}

export interface ClusterStatusOptions extends ClusterOptions {
  readonly json?: boolean;
}

export interface ClusterMoveOptions extends ClusterOptions {
  readonly spread?: boolean;
  readonly dryRun?: boolean;
}

export interface ClusterRemoveOptions extends ClusterOptions {
  readonly force?: boolean;
}

export interface ClusterUpgradeOptions extends ClusterOptions {
  readonly dryRun?: boolean;
}
