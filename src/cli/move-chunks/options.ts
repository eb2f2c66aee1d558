/** The parsed options of `kiseki move-chunks`. */
import type { ChunksOptions } from "../shared/options/chunks-options.ts";

export interface MoveChunksOptions extends Omit<ChunksOptions, "chunks"> {
  readonly dataDir: string;
  readonly cluster?: string;
  readonly to: string;
  readonly switch?: boolean;
  readonly out?: string;
  readonly verify?: boolean;
  readonly json?: boolean;
}
