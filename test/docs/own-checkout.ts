/** The quick start builds dist/kiseki. In the repository it would replace the binary under test, and collide with a concurrent build. */
import { cpSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { REPO } from "../runner/repo.ts";
import { IS_LONG } from "../support/long.ts";
import { KISEKI, tempDirectory } from "../support/resources.ts";

/** The library spares the build a download. */
const BUILD_INPUTS = ["src", "ffi", "scripts", "package.json", "package-lock.json", "tsconfig.json", "dist/libfuse3.so.3"];

/** The path of scripts/quickstart in a copy of this source tree. Only a long run builds there, which takes all cores for a minute. */
export function quickstartInOwnCheckout(): string {
  const tree = tempDirectory("checkout-");
  if (!IS_LONG) {
    const script = `#!/bin/sh\nKISEKI_BIN='${KISEKI}' exec '${join(REPO, "scripts/quickstart")}' "$@"\n`;
    writeFileSync(join(tree, "quickstart"), script, { mode: 0o755 });
    return join(tree, "quickstart");
  }
  for (const path of BUILD_INPUTS) cpSync(join(REPO, path), join(tree, path), { recursive: true });
  symlinkSync(join(REPO, "node_modules"), join(tree, "node_modules"));
  return join(tree, "scripts/quickstart");
}
