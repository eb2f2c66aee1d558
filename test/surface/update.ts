/** Rewrites surface.txt from the binary of the last release, which ../support/releases.ts names. */
import { writeFileSync } from "node:fs";
import { RELEASE, releaseBinary } from "../support/releases.ts";
import { LIST, listed, observe } from "./surface.ts";

const HEADER = `# The interface of release ${RELEASE.version}, which this release keeps. Delete an entry only with an upgrade step in the changelog.
# After each release, rewrite it with: node_modules/.bin/bun test/surface/update.ts`;

const before = new Set(listed());
const { entries, skipped } = await observe(await releaseBinary());
writeFileSync(LIST, `${HEADER}\n${[...entries].sort().join("\n")}\n`);
process.stderr.write(skipped);
console.log(`${entries.difference(before).size} entries added, ${before.difference(entries).size} deleted`);
