/** The open of a small file puts its content into the page cache, if the kernel has none of it. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { requestsDuring } from "../support/mount/request-counts.ts";

const TEST_MS = 120_000;
const FILES = 100;
let node: TestNode;
let reader: TestMount;
let writer: TestMount;

const sh = (mount: TestMount, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd: mount.path });

beforeAll(async () => {
  node = await TestNode.start();
  writer = await TestMount.mount(node);
  // Sizes from 3 bytes to a few pages.
  await sh(writer, `mkdir d; for i in $(seq ${FILES}); do seq $((i * i / 4 + 1)) > d/$i; done; sync .`);
  reader = await TestMount.mount(node);
}, TEST_MS);
afterAll(cleanUp);

test(
  "[SHARE-1] prefetched files are read with few READ requests, and show another mount's later change",
  async () => {
    const expected = await sh(writer, "cksum d/*");
    const requests = await requestsDuring(reader.path, async () => {
      expect(await sh(reader, "cksum d/*")).toBe(expected);
    });
    expect(requests.read ?? 0).toBeLessThan(FILES / 4);
    await sh(writer, "for file in d/*0; do echo short > $file; done; for file in d/*1; do echo longer >> $file; done");
    expect(await sh(reader, "cksum d/*")).toBe(await sh(writer, "cksum d/*"));
  },
  TEST_MS,
);

test(
  "files that the kernel has evicted are read with few READ requests again",
  async () => {
    const expected = await sh(reader, "cksum d/*; cksum d/* > /dev/null");
    await dropKernelCache(reader);
    const { read = 0, lookup } = await requestsDuring(reader.path, async () => {
      expect(await sh(reader, `cksum $(seq ${FILES} | sed s,^,d/, | sort)`)).toBe(expected);
    });
    expect(lookup).toBeGreaterThan(FILES / 2);
    expect(read).toBeLessThan(FILES / 4);
  },
  TEST_MS,
);

/** Changes one byte of each file through a mapping, and another through the second mount, before the page is written back. */
const MAP_AND_WRITE = `
import mmap, os, sys
here, there = sys.argv[1:]
for name in sorted(os.listdir(here), key=int):
    if int(name) % 2: open(f"{here}/{name}", "rb").read()
    with open(f"{here}/{name}", "r+b") as file, mmap.mmap(file.fileno(), 0) as page:
        page[0:1] = b"A"
        with open(f"{there}/{name}", "r+b") as other: other.seek(5); other.write(b"B")
        page.flush()
    print(open(f"{there}/{name}").read())
`;

test(
  "[DIFF-8] a mapped page of a prefetched file is merged with another mount's change",
  async () => {
    await sh(writer, "mkdir mapped; for i in $(seq 12); do printf 0123456789 > mapped/$i; done; sync .");
    const contents = await runOk("python3", ["-c", MAP_AND_WRITE, `${reader.path}/mapped`, `${writer.path}/mapped`]);
    expect(contents).toBe("A1234B6789\n".repeat(12));
  },
  TEST_MS,
);

test(
  "a kernel that would leave the rest of the last page uninitialized reads each file itself",
  async () => {
    await using old = await TestMount.mount(node, { env: { KISEKI_DEBUG_KERNEL: "6.10" } });
    const { read } = await requestsDuring(old.path, () => sh(old, "cksum d/*"));
    expect(read).toBeGreaterThanOrEqual(FILES);
  },
  TEST_MS,
);
