/**
 * One mount extends a file that the other has open. The other's kernel still has the old size, and must not take the new bytes for a hole when it
 * extends the file in turn (src/client/fuse/size/kernel-sizes.ts).
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";

let mounts: TestMount[];
let files = 0;

beforeAll(async () => {
  const node = await TestNode.start();
  mounts = [await TestMount.mount(node), await TestMount.mount(node)];
});
afterAll(cleanUp);

/** Leaves `reader` and `writer` open on the first mount, whose kernel knows of 100 bytes; the second mount has written 100 more. */
const EXTENDED_ELSEWHERE = `
import os, sys
here, there, access = sys.argv[1:]
with open(here, "wb") as file:
    file.write(b"a" * 100)
reader, writer = os.open(here, os.O_RDONLY), os.open(here, getattr(os, access))
os.fstat(reader)
other = os.open(there, os.O_WRONLY)
os.pwrite(other, b"b" * 100, 100)
os.close(other)
`;

async function afterExtension(script: string, access: string): Promise<string[]> {
  const name = `file-${++files}`;
  const paths = mounts.map(({ path }) => join(path, name));
  return (await runOk("python3", ["-c", EXTENDED_ELSEWHERE + script, ...paths, access])).trim().split("\n");
}

const THEIR_BYTES = "62".repeat(100);

const EXTENSIONS = [
  ["a write in the same page", "O_WRONLY", 'os.pwrite(writer, b"c" * 100, 200)'],
  ["a write through O_RDWR", "O_RDWR", 'os.pwrite(writer, b"c" * 100, 200)'],
  ["a write in a later page", "O_WRONLY", 'os.pwrite(writer, b"c" * 100, 200_000)'],
  ["a write that crosses into the next page", "O_WRONLY", 'os.pwrite(writer, b"c" * 5_000, 200)'],
  ["fallocate", "O_WRONLY", "os.posix_fallocate(writer, 200, 300)"],
  ["ftruncate", "O_WRONLY", "os.ftruncate(writer, 300)"],
] as const;

for (const [call, access, extend] of EXTENSIONS)
  test(`[SHARE-1] bytes that another mount added stay readable after ${call} beyond them`, async () => {
    const script = `
os.pread(reader, 10, 0)
${extend}
print(os.pread(reader, 100, 100).hex())
os.close(writer)
with open(here, "rb") as file:
    print(file.read()[100:200].hex())
`;
    expect(await afterExtension(script, access)).toEqual([THEIR_BYTES, THEIR_BYTES]);
  });

test("a write into an uncached page that another mount has extended does not wait for its own page lock forever", async () => {
  const script = `
os.pread(reader, 10, 0)
os.posix_fadvise(reader, 0, 0, os.POSIX_FADV_DONTNEED)
os.pwrite(writer, b"c" * 100, 200)
print(os.pread(reader, 300, 0).decode())
`;
  expect(await afterExtension(script, "O_WRONLY")).toEqual(["a".repeat(100) + "b".repeat(100) + "c".repeat(100)]);
});
