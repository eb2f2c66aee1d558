/** A storage node's disk reveals no names, attributes or content. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { cacheStats } from "../support/mount/l2.ts";

const MARKER = "Quokka-7f3a91-Marker";
/** Repetitive, compressible text. The repetition must not be visible either. */
const REPEATED = "The same line again and again.\n";
const LARGE_LINES = 300_000;

let node: TestNode;

/** Encodings in which a database or a log might store a text. */
function spellings(text: string): Map<string, Buffer> {
  const bytes = Buffer.from(text);
  const utf16 = Buffer.from(text, "utf16le");
  return new Map([
    ["plain", bytes],
    ["UTF-16 LE", utf16],
    ["UTF-16 BE", Buffer.from(utf16).swap16()],
    ["hexadecimal", Buffer.from(bytes.toString("hex"))],
    ["hexadecimal, upper case", Buffer.from(bytes.toString("hex").toUpperCase())],
    // base64 encodes groups of three bytes, so the text's offset changes its encoding.
    ...[0, 1, 2].map((shift): [string, Buffer] => [
      `base64, shifted by ${shift}`,
      Buffer.from(
        Buffer.concat([Buffer.alloc(shift), bytes])
          .toString("base64")
          .slice(4, -4),
      ),
    ]),
    ["reversed", Buffer.from(bytes).reverse()],
  ]);
}

/** Every file below `directory`, including the embedded database's files. */
function filesBelow(directory: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: "utf8" })
    .map((name) => join(directory, name))
    .filter((path) => statSync(path, { throwIfNoEntry: false })?.isFile() === true);
}

/** A running node renames and deletes files in the background. Such a file counts as empty. */
function contentOf(path: string): Buffer {
  try {
    return readFileSync(path);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return Buffer.alloc(0);
    throw error;
  }
}

/** Where `text` is found in the node's data directory, file names included. */
function findings(text: string): string[] {
  const found: string[] = [];
  const wanted = spellings(text);
  for (const path of filesBelow(node.dataDir)) {
    const content = contentOf(path);
    for (const [spelling, bytes] of wanted) {
      if (content.includes(bytes)) found.push(`${path}: ${spelling}`);
      if (Buffer.from(path).includes(bytes)) found.push(`${path}: name, ${spelling}`);
    }
  }
  return found;
}

const FILL = `
set -e
m=${MARKER}
mkdir "$m-folder" && cd "$m-folder"
echo "$m inline" > "$m-small"
echo "$m 2" > plain-name
seq -f "$m line %.0f" ${LARGE_LINES} > large
yes "${REPEATED.trim()}" | head -c 5000000 > repeated
ln -s "/somewhere/$m/target" link
ln -s "$m-small" "$m-link"
ln "$m-small" "$m-hard"
setfattr -n "user.$m" -v value plain-name
setfattr -n user.value -v "$m value" plain-name
setfattr -n "user.$m.folder" -v "$m" .
mkfifo "$m-fifo"
mv large "$m-renamed"
echo "$m deleted" > "$m-deleted" && rm "$m-deleted"
truncate -s 100M "$m-sparse" && printf '%s tail' "$m" >> "$m-sparse"
`;

/** A search proves nothing unless the node holds the data. */
function expectDataOnNode(): void {
  const chunks = filesBelow(join(node.dataDir, "tenants/t/chunks"));
  expect(chunks.reduce((sum, path) => sum + statSync(path).size, 0)).toBeGreaterThan(LARGE_LINES * `${MARKER} line 1\n`.length);
}

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test("the search finds a marker in each of its encodings", async () => {
  const inside = join(node.dataDir, "planted");
  for (const [spelling, bytes] of spellings("Planted-Text-0123456789")) {
    await Bun.write(inside, Buffer.concat([Buffer.from("before"), bytes, Buffer.from("after")]));
    expect(findings("Planted-Text-0123456789")).toContain(`${inside}: ${spelling}`);
  }
  await runOk("rm", [inside]);
});

test("names, content, xattrs and link targets are nowhere on the node while it runs, nor after it stopped", async () => {
  const mount = await TestMount.mount(node);
  await runOk("bash", ["-c", FILL], { cwd: mount.path });
  // An fsync of the mount's root flushes everything. syncfs(2), which `sync -f` calls, does not reach a FUSE server.
  await runOk("sync", [mount.path]);
  expect(await cacheStats(mount)).toMatchObject({ exclusive: { unsent: 0 } });
  expectDataOnNode();
  expect(findings(MARKER)).toEqual([]);
  expect(findings(REPEATED)).toEqual([]);
  // A client with the key can read the data.
  expect(await runOk("grep", ["-rl", MARKER, mount.path])).toContain(`${MARKER}-renamed`);
  await mount.unmount();
  expect(findings(MARKER)).toEqual([]);
  expect(findings(REPEATED)).toEqual([]);
  await node.stop();
  expect(findings(MARKER)).toEqual([]);
  expectDataOnNode();
  await node.restart();
});

test("the logs of node and mount contain no secret and no plaintext, even at the most verbose level", async () => {
  const talkative = await TestNode.start({ args: ["--log-level", "trace"] });
  const mount = await TestMount.mount(talkative, { args: ["--log-level", "trace"] });
  await runOk("bash", ["-c", FILL], { cwd: mount.path });
  await mount.unmount();
  await talkative.stop();
  const { kek, key } = JSON.parse(readFileSync(await talkative.credentials("t"), "utf8")) as { kek: string; key: string };
  const keyBody = key.split("\n")[1] ?? "";
  expect(keyBody.length).toBeGreaterThan(40);
  const logs = `${talkative.log()}${mount.log()}`;
  expect(logs.length).toBeGreaterThan(100);
  for (const secret of [kek, Buffer.from(kek, "base64").toString("hex"), keyBody, MARKER]) expect(logs).not.toContain(secret);
  const onNode = filesBelow(talkative.dataDir).filter((path) => {
    const content = readFileSync(path);
    return content.includes(kek) || content.includes(Buffer.from(kek, "base64")) || content.includes(keyBody);
  });
  expect(onNode).toEqual([]);
});
