/**
 * The figures behind docs/SCALING.md that a small machine can measure: rates that a slow link or store bounds, and CPU times.
 *
 *     bun scripts/benchmarks/scale.ts [bandwidth] [cpu] [deletion]      default: all
 */
import { cleanUp } from "../../test/support/harness.ts";
import { benchBandwidth } from "./scale/bandwidth.ts";
import { deletionRate } from "./scale/deletion.ts";
import { benchServerCost } from "./scale/server-cost.ts";

const BENCHMARKS: Readonly<Record<string, () => Promise<void>>> = {
  bandwidth: benchBandwidth,
  cpu: benchServerCost,
  deletion: async () => console.log(`chunks deleted a second, S3 500 ms late: ${Math.round(await deletionRate())}`),
};

const words = process.argv.slice(2);
const unknown = words.find((word) => !Object.hasOwn(BENCHMARKS, word));
if (unknown !== undefined) {
  console.error(`bench: --scale ${unknown}: expected one of ${Object.keys(BENCHMARKS).join(", ")}`);
  process.exit(2);
}
for (const [name, benchmark] of Object.entries(BENCHMARKS))
  if (words.length === 0 || words.includes(name)) await benchmark().finally(cleanUp);
