/**
 * docs/internals/FORMATS.md is complete: a script that follows it, and shares no code with kiseki, recovers files from a data directory.
 */
import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const SCRIPT = join(import.meta.dir, "../../contrib/recover/recover-file.py");

/** Chunks, an overwrite, a hole up to a second region, an inline file, and a log whose record becomes a chain. */
const BEFORE_ROTATION = `mkdir -p a/b; cp "$1/large" "a/b/größe"; printf tiny > tiny; : > empty
  for i in $(seq 40); do seq -f "line %g of $i" 30 | dd of=log oflag=append conv=notrunc,fsync status=none; done`;
const AFTER_ROTATION = `dd if="$1/large" of="a/b/größe" bs=100001 count=1 seek=7 conv=notrunc status=none
  dd if="$1/large" of="a/b/größe" bs=1M count=1 seek=70 conv=notrunc status=none; truncate -s +5000 "a/b/größe"`;

afterAll(cleanUp);

test("files are recovered without the binary, across two key epochs", async () => {
  await using node = await TestNode.start();
  const [source, expected, credentials] = [tempDirectory("source-"), tempDirectory("expected-"), await node.credentials("t")];
  await runOk("dd", ["if=/dev/urandom", `of=${source}/large`, "bs=1000003", "count=9"]);
  for (const script of [BEFORE_ROTATION, AFTER_ROTATION]) {
    await using mount = await TestMount.mount(node);
    for (const cwd of [mount.path, expected]) await runOk("bash", ["-ec", script, "-", source], { cwd });
    await mount.unmount();
    await runOk(KISEKI, ["tenant", "rotate", "t", "--data-addr", node.addr, "--credentials", credentials]);
  }
  await node.stop();

  const recover = (path: string, output: string) => run(SCRIPT, [node.dataDir, credentials, "default", path, join(source, output)]);
  for (const [i, path] of ["a/b/größe", "tiny", "empty", "log"].entries()) {
    expect(await recover(path, `${i}`)).toMatchObject({ status: 0, stderr: "" });
    await runOk("cmp", [join(source, `${i}`), join(expected, path)]);
  }
  expect(await recover("a/none", "none")).toMatchObject({ status: 1, stderr: expect.stringMatching(/^no such file.*\n$/) });
  using shard = new Database(join(node.dataDir, "tenants/t/namespaces/default/shard.db"), { readonly: true });
  const kinds = shard.query("SELECT DISTINCT hex(substr(value, 1, 5)) AS kind FROM records ORDER BY kind").values().flat();
  expect(kinds).toEqual(["0200000001", "0200000002", "0300000001"]);
});
