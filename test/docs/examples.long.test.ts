/** The pages that need Ceph or a second cluster, to their end. */
import { afterAll, setDefaultTimeout, test } from "bun:test";
import { cleanUp } from "../support/resources.ts";
import { GUIDES } from "./guides.ts";
import { runGuide } from "./run-guide.ts";

setDefaultTimeout(900_000);
afterAll(cleanUp);

for (const [path, { longFrom, ...guide }] of Object.entries(GUIDES)) {
  if (longFrom !== undefined) test(`${path} runs as printed, to its end`, () => runGuide(path, guide));
}
