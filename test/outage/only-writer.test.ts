/** A node that shuts down recalls every exclusive lease. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, Dialog, runOk, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

const WRITER = `
import os, sys
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
for line in sys.stdin: print(os.write(file, line.encode()), flush=True)
os.fsync(file)`;

test("[SHARE-15] a file's only writer keeps writing while the node is stopped", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node);
  const writer = new Dialog("python3", ["-c", WRITER, join(mount.path, "log")]);
  const write = (line: string): Promise<string | null> => {
    writer.say(line);
    return writer.line();
  };
  expect(await write("before")).toBe("7");
  await node.stop();
  expect([await write("during"), await write("still")]).toEqual(["7", "6"]);
  await node.restart();
  expect(await write("after")).toBe("6");
  expect(await writer.end()).toBe("");
  const other = await TestMount.mount(node);
  expect(await runOk("cat", [join(other.path, "log")])).toBe("before\nduring\nstill\nafter\n");
});
