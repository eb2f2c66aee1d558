/**
 * Rates that a slow link or a slow store bounds, so that a small machine can measure them.
 *
 *     bun scripts/benchmarks/scale.ts [bandwidth] [deletion]      default: both
 */
import { cleanUp } from "../../test/support/harness.ts";
import { benchBandwidth } from "./scale/bandwidth.ts";
import { deletionRate } from "./scale/deletion.ts";

const BENCHMARKS: Readonly<Record<string, () => Promise<void>>> = {
  bandwidth: benchBandwidth,
  deletion: async () => console.log(`chunks deleted a second, S3 500 ms late: ${Math.round(await deletionRate())}`),
};

const words = process.argv.slice(2);
const unknown = words.find((word) => !Object.hasOwn(BENCHMARKS, word));
if (unknown !== undefined) {
  console.error(`bench: --scale ${unknown}: expected ${Object.keys(BENCHMARKS).join(" or ")}`);
  process.exit(2);
}
for (const [name, benchmark] of Object.entries(BENCHMARKS))
  if (words.length === 0 || words.includes(name)) await benchmark().finally(cleanUp);
