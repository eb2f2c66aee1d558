/** A real node and mount, run from the source by any user. */
import { afterAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { REPO } from "../runner/repo.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

test("files that one mount has written are read by the next", async () => {
  const binary = join(tempDirectory("source-"), "kiseki");
  const command = [process.execPath, join(REPO, "src/main.ts")].map((word) => Bun.$.escape(word)).join(" ");
  writeFileSync(binary, `#!/bin/sh\nexec ${command} "$@"\n`, { mode: 0o755 });
  const node = await TestNode.start({ binary, args: ["--chunk-servers", "0"] });
  const onNewMount = async (script: string): Promise<string> => {
    const { path } = await TestMount.mount(node, { binary });
    const output = await runOk("sh", ["-ec", script], { cwd: path });
    await runOk(binary, ["umount", path]);
    return output;
  };

  await onNewMount("mkdir d; seq 1000000 >d/new; mv d/new d/large; echo small >d/small; ln -s d/small link");
  const checksum = await runOk("sh", ["-c", "seq 1000000 | sha256sum"]);
  expect(await onNewMount("ls d; cat link; sha256sum <d/large")).toBe(`large\nsmall\nsmall\n${checksum}`);
});
