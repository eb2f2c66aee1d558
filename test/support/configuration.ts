/**
 * The configuration of a suite's nodes and mounts. A site's mounts have a grant, several chunk workers and reader threads, and its nodes
 * have chunk servers. The small configuration is what a small machine gives by default, with the tenant's own credentials.
 */
import { relative } from "node:path";
import { REPO } from "../runner/repo.ts";

/** With two, a mount must choose between them. */
export const SITE_CHUNK_SERVERS = 2;
/** A snapshot mount starts as many reader threads. From four on, they also serve tiny files, as on any compute node. */
const SITE_WORKERS = 4;

/** The suites of reading, writing, caching, staging, crashes and live upgrades. */
const SITE_SUITES = [
  "test/{applications,caching,consistency,content,crash}/*",
  "test/posix/{copy-range,flags,large-files,mmap,read-write,truncate}.test.ts",
  "test/datasets/{many-readers,passthrough,snapshot-mount,stag}*",
  "test/upgrade/{mount-replace,service-manager}*",
].map((pattern) => new Bun.Glob(pattern));

export function isSiteConfiguration(): boolean {
  const chosen = process.env.KISEKI_TEST_CONFIGURATION;
  if (chosen === undefined) return SITE_SUITES.some((suites) => suites.match(relative(REPO, Bun.main)));
  if (chosen !== "site" && chosen !== "small") throw new Error(`KISEKI_TEST_CONFIGURATION=${chosen}: give site or small`);
  return chosen === "site";
}

/** The options that the configuration gives each mount of the binary under test. */
export function configuredMountOptions(): string[] {
  return isSiteConfiguration() ? ["-o", `transfer_workers=${SITE_WORKERS}`] : [];
}
