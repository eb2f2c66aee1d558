/** Thresholds for slow results on an ordinary network and disk, and their usual causes. */
import type { Measure } from "./measure.ts";

interface Rule {
  /** A rate below this, or a time above it, is slow. */
  readonly bound: number;
  readonly why: string;
}

const NODE_DISK = "the node's disk is slow or busy; check its fsync latency";
const WAY = "each operation waits for the node; check the round trip with kiseki transports, and the CPU load of both machines";

/** The threshold and the advice for each measurement. A mount of a node with an SSD in the next rack meets every threshold. */
const RULES: ReadonlyMap<string, Rule> = new Map([
  ["write a big file, with fsync", { bound: 100, why: `the network is the bottleneck, or ${NODE_DISK}` }],
  ["read it again", { bound: 200, why: "the file was not cached; raise cache_l1_max, or put cache_dir on a fast disk" }],
  ["fsync after a small write", { bound: 20, why: NODE_DISK }],
  ["make small files", { bound: 300, why: WAY }],
  ["read them", { bound: 1_000, why: WAY }],
  ["stat them", { bound: 3_000, why: "names and attributes are not cached long enough; raise meta_ttl_ms" }],
  ["list their directory", { bound: 200, why: WAY }],
  ["rename them", { bound: 300, why: WAY }],
  ["delete them", { bound: 300, why: WAY }],
]);

/** The likely cause of a slow result, or null if the result is not slow. */
export function adviceFor({ what, unit, value }: Measure): string | null {
  const rule = RULES.get(what);
  if (rule === undefined) return null;
  return (unit === "ms" ? value > rule.bound : value < rule.bound) ? rule.why : null;
}
