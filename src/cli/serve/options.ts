/** The parsed options of `kiseki serve`. */
import type { ChunksOptions } from "../shared/options/chunks-options.ts";
import type { FabricFlags } from "../shared/options/fabric-flags.ts";

export interface ServeOptions extends ChunksOptions, FabricFlags {
  readonly dataDir: string;
  readonly listen: string;
  readonly cluster?: string;
  readonly nodeId?: string;
  readonly advertise?: string;
  readonly chunkServers?: string;
  readonly chunkServerPort?: string;
  readonly chunkCacheDir?: readonly string[];
  readonly gcGrace: string;
  readonly metadataBackupInterval: string;
  readonly scrubRate?: string;
  readonly transports: string;
  readonly tcpDirectPort?: string;
  readonly fabricInterface?: string;
  readonly http?: string;
  readonly httpTokenFile?: string;
  readonly httpCertificate?: string;
  readonly logLevel: string;
  readonly logFile?: string;
  readonly verify?: boolean;
  readonly repair?: boolean;
  readonly restored?: boolean;
  readonly rewriteMetadata?: boolean;
}
