/** The common imports of the suites in test/. */

export { FORGET_MOUNTS, isMounted, TestMount } from "./mount/test-mount.ts";
export { TestNode } from "./node/test-node.ts";
export { cleanUp, KISEKI, onCleanUp, tempDirectory } from "./resources.ts";
export { cleanEnvironment, Dialog, run, runOk } from "./run.ts";
export { allowWarnings, declareFault } from "./warnings/warnings.ts";
