import { expect } from "bun:test";
import { join } from "node:path";
import { DEADLINE_MS } from "../deadline.ts";
import { KISEKI, runOk, type TestMount, tempDirectory } from "../harness.ts";

const FILE_BYTES = 12 * 1024 * 1024;

/** Writes and reads a file on a mount with cache_mode=bypass, and expects its bytes to go over `fabric` in both directions. */
export async function expectTransfersOver(fabric: string, mount: TestMount): Promise<void> {
  const stats = async () => JSON.parse(await runOk(KISEKI, ["cache", "stats", mount.path, "--json"])).transport;
  const source = join(tempDirectory("source-"), "bytes");
  await runOk("dd", ["if=/dev/urandom", `of=${source}`, `bs=${FILE_BYTES}`, "count=1", "iflag=fullblock"]);
  const deadline = performance.now() + DEADLINE_MS;
  // Chunk workers open their paths in the background and use TLS until then.
  for (let carried = 0; carried < 2 * FILE_BYTES;) {
    if (performance.now() > deadline) throw new Error(`no transfer over ${fabric}:\n${mount.log()}`);
    const before = (await stats()).fabricBytes;
    const script =
      'head -c 64 /dev/urandom | dd of="$1" conv=notrunc && dd if="$1" of="$2" bs=4M conv=fsync && dd if="$2" bs=4M iflag=direct | cmp - "$1"';
    await runOk("bash", ["-c", script, "copy", source, join(mount.path, "file")]);
    carried = (await stats()).fabricBytes - before;
  }
  expect(await stats()).toMatchObject({ fabric });
}
