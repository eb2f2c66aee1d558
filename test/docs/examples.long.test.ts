/** The pages that need an object store or a second cluster, to their end. */
import { afterAll, beforeAll, setDefaultTimeout, test } from "bun:test";
import { currentRclone } from "../../scripts/benchmarks/harness/tools.ts";
import { cleanUp } from "../support/resources.ts";
import { minioProgram } from "../support/stores/conda-s3.ts";
import { GUIDES } from "./guides.ts";
import { runGuide } from "./run-guide.ts";

setDefaultTimeout(900_000);
beforeAll(async () => {
  process.env.MINIO = await minioProgram();
  process.env.RCLONE = await currentRclone();
});
afterAll(cleanUp);

for (const [path, { longFrom, ...guide }] of Object.entries(GUIDES)) {
  if (longFrom !== undefined) test(`${path} runs as printed, to its end`, () => runGuide(path, guide));
}
