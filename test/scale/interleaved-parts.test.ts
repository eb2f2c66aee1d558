/** The objects of a file that is written in many parts at once, as by a parallel download. everyday-costs.test.ts has the reads of such files. */
import { expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { TestMount } from "../support/harness.ts";
import { PosixLab, py } from "../support/posix/posix.ts";

const lab = new PosixLab();

const chunkCount = (): number =>
  readdirSync(join(lab.node.dataDir, "tenants", "t", "chunks"), { recursive: true }).filter((name) => name.includes("/")).length;

test.each([
  [96, 32_768, "1G"],
  [24, 10_000, "64M"],
])(
  "%d parts of 1 MiB, written in turn by %d bytes with an L1 of %s, take at most three times the objects that they need",
  async (parts, row, l1) => {
    await using writer = await TestMount.mount(lab.node, { args: ["-o", `cache_l1_max=${l1}`] });
    const before = chunkCount();
    const snippet = py`
    PARTS, ROW, MIB = ${parts}, ${row}, 1 << 20
    data, file = os.urandom(PARTS * MIB), os.open("${writer.path}/${parts}-${l1}", os.O_WRONLY | os.O_CREAT)
    for within in range(0, MIB, ROW):
        for start in range(0, len(data), MIB): os.pwrite(file, data[start + within:start + min(within + ROW, MIB)], start + within)
    os.fsync(file); os.close(file)
    show("equal", get("${parts}-${l1}") == data)
  `;
    expect(await lab.python(lab.mount.path, snippet)).toEqual(["equal: True"]);
    expect(chunkCount() - before).toBeWithin(parts / 4, (3 * parts) / 4 + 1);
  },
);
