/** The parsed options of `kiseki certificate`. */
import type { ChunksOptions } from "../shared/options/chunks-options.ts";

export interface CertificateOptions {
  readonly ca: string;
  readonly out: string;
  readonly days: string;
}

export interface ReplaceCaOptions extends ChunksOptions {
  readonly ca?: string;
  readonly cluster?: string;
}
