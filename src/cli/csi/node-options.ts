/** The parsed options of `kiseki csi node`. */
import type { SurvivalOptions } from "./survival-options.ts";

export interface NodePluginOptions extends SurvivalOptions {
  readonly nodeName: string;
  readonly dataAddr: string[];
  readonly controller?: string;
  readonly controllerCa?: string;
  readonly tokenFile?: string;
  readonly stateDir: string;
  readonly cacheDir: string;
  readonly cacheMax: string;
  readonly memoryCacheMax: string;
  readonly maxVolumes: string;
  readonly maxInlineVolumes: string;
  readonly inlineCacheMax?: string;
  readonly inlineVolumes: boolean;
  readonly o?: string[];
  readonly metrics?: string;
  readonly logLevel: string;
}
