import { version } from "../../package.json";

/** package.json is the only source. The bundler inlines this one field. */
export const VERSION: string = version;

/** Defined by scripts/build.ts. */
declare const KISEKI_COMMIT: string | undefined;
declare const KISEKI_HAS_JIT: boolean | undefined;

/** The commit that the binary was built from; "unknown" when it runs from source. */
export const COMMIT = typeof KISEKI_COMMIT === "string" ? KISEKI_COMMIT : "unknown";

/** Whether the runtime has a JIT compiler. It is false in a binary that was compiled ahead of time. */
export const HAS_JIT = typeof KISEKI_HAS_JIT === "boolean" ? KISEKI_HAS_JIT : true;
