import { expect, spyOn, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { FsError } from "#client/fs/posix/errno.ts";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { createLogger } from "#common/log.ts";
import { parseAddress } from "#common/protocol/address.ts";
import { TestNode } from "#node/testing/node.ts";
import { toolConfig } from "../open-tool-client.ts";
import { caller, ROOT } from "../testing/filesystem.ts";
import { type OpenedFilesystem, openFilesystem } from "./open-filesystem.ts";

const KEK = randomBytes(32);
/** Far longer than it takes to close a filesystem that does not wait. */
const SLOW_BATCH_MS = 1_000;

async function open(node: TestNode, namespaces = ["default"]): Promise<OpenedFilesystem> {
  const credentials = { cluster: "c", tenant: "acme", ...(await node.identity("acme")), kek: new Uint8Array(KEK) };
  const log = createLogger("fatal");
  const config = toolConfig({ dataAddresses: [parseAddress(node.address)], credentials, log, memoryBytes: 0 });
  return await openFilesystem({ config: { ...config, namespaces }, credentials, log, stop: new AbortController().signal });
}

test("a filesystem needs no mount option, and close() stores its buffered writes", async () => {
  await using running = new AsyncDisposableStack();
  const node = running.adopt(await TestNode.start(), (own) => own.stop());
  const content = randomBytes(300_000);

  const writer = await open(node);
  const { attr, opened } = await writer.filesystem.create(caller(), ROOT, "file", 0o644, OpenFlag.O_WRONLY);
  await writer.filesystem.write(caller(), attr.ino, opened.handle, 0, content, false);
  await writer.close();

  const { filesystem, close } = await open(node);
  const { ino } = await filesystem.lookup(ROOT, "file");
  const { handle } = await filesystem.open(caller(), ino, OpenFlag.O_RDONLY);
  const { pieces, release } = await filesystem.read(caller(), ino, handle, 0, 2 * content.length);
  expect(Buffer.concat(pieces).equals(content)).toBe(true);
  release?.();
  await close();
});

test("close() waits for the batches of one namespace although those of another fail", async () => {
  await using running = new AsyncDisposableStack();
  const node = running.adopt(await TestNode.start(), (own) => own.stop());
  const first = await open(node);
  await first.client.node.call("namespaceCreate", { name: "second" });
  await first.close();

  const both = await open(node, ["default", "second"]);
  const [failing, slow] = ["default", "second"].map((name) => both.volumes.get(name).namespace.shard);
  const events: string[] = [];
  spyOn(failing, "flush").mockRejectedValueOnce(new FsError("EDQUOT"));
  spyOn(slow, "flush").mockImplementationOnce(() => Bun.sleep(SLOW_BATCH_MS).then(() => void events.push("sent")));
  await both.close().catch((error: FsError) => events.push(error.code));
  expect(events).toEqual(["sent", "EDQUOT"]);
});
