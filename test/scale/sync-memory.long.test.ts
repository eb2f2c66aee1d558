/** The peak memory of kiseki sync with 100,000 and a million files: the figures of docs/internals/COSTS.md. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";

const TIMEOUT_MS = 3 * 3_600_000;
/** Half of the files are in one directory, and the rest in directories of 1,000. */
const CREATE = `
import os, sys
root, count = sys.argv[1], int(sys.argv[2])
for i in range(count):
    directory = f"{root}/{max(i, count // 2) // 1000}"
    if i % 1000 == 0: os.makedirs(directory, exist_ok=True)
    with open(f"{directory}/sample-{i}.bin", "wb") as file: file.write(os.urandom(100))
`;
const PEAK_KIB = `
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=sys.stderr)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
`;

afterAll(cleanUp);

test(
  "a million files take at most 1.5 times the memory of 100,000",
  async () => {
    const node = await TestNode.start();
    const options = { env: { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t") }, timeoutMs: TIMEOUT_MS };
    const peaks: number[][] = [];
    for (const count of [100_000, 1_000_000]) {
      const [local, location] = [join(tempDirectory("many-"), "tree"), `kiseki://default/${count}`];
      const peakMib = async (what: string, from: string, to: string) => {
        const mib = Number(await runOk("python3", ["-c", PEAK_KIB, KISEKI, "sync", from, to, "--delete"], options)) / 1_024;
        console.log(`${what} of ${count} files: ${Math.round(mib)} MiB`);
        return mib;
      };
      await runOk("python3", ["-c", CREATE, local, String(count)], options);
      const imports = [await peakMib("import", local, location), await peakMib("unchanged import", local, location)];
      await runOk("rm", ["-r", local], options);
      peaks.push([...imports, await peakMib("export", location, local)]);
      expect(await runOk("bash", ["-c", 'find "$1" -type f | wc -l; rm -r "$1"', "-", local], options)).toBe(`${count}\n`);
    }
    for (const [i, peak] of peaks[1].entries()) expect(peak / peaks[0][i]).toBeLessThanOrEqual(1.5);
  },
  TIMEOUT_MS,
);
