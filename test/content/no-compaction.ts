/** Preloaded into a mount that runs from source. It then frees no overwritten bytes. */
import { Compactor } from "#client/fs/write/compaction/compactor.ts";

Compactor.prototype.changed = () => undefined;
