import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { OpenFlag } from "#client/fs/posix/vfs.ts";
import { createLogger } from "#common/log.ts";
import { parseAddress } from "#common/protocol/address.ts";
import { TestNode } from "#node/testing/node.ts";
import { toolConfig } from "../open-tool-client.ts";
import { caller, ROOT } from "../testing/filesystem.ts";
import { openFilesystem } from "./open-filesystem.ts";

test("a filesystem needs no mount option, and close() stores its buffered writes", async () => {
  await using running = new AsyncDisposableStack();
  const node = running.adopt(await TestNode.start(), (own) => own.stop());
  const [tenant, kek, content] = ["acme", randomBytes(32), randomBytes(300_000)];
  const open = async () => {
    const credentials = { cluster: "c", tenant, ...(await node.identity(tenant)), kek: new Uint8Array(kek) };
    const log = createLogger("fatal");
    const config = toolConfig({ dataAddresses: [parseAddress(node.address)], credentials, log, memoryBytes: 0 });
    return await openFilesystem({ config: { ...config, namespaces: ["default"] }, credentials, log, stop: new AbortController().signal });
  };

  const writer = await open();
  const { attr, opened } = await writer.filesystem.create(caller(), ROOT, "file", 0o644, OpenFlag.O_WRONLY);
  await writer.filesystem.write(caller(), attr.ino, opened.handle, 0, content, false);
  await writer.close();

  const { filesystem, close } = await open();
  const { ino } = await filesystem.lookup(ROOT, "file");
  const { handle } = await filesystem.open(caller(), ino, OpenFlag.O_RDONLY);
  const { pieces, release } = await filesystem.read(caller(), ino, handle, 0, 2 * content.length);
  expect(Buffer.concat(pieces).equals(content)).toBe(true);
  release?.();
  await close();
});
