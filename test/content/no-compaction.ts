/** Preloaded into a mount that runs from source. It then frees no overwritten bytes, like the releases before 0.6.0. */
import { Compactor } from "#client/fs/write/compaction/compactor.ts";

Compactor.prototype.changed = () => undefined;
