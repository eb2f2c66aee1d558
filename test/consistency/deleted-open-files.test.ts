/** A file that is open on one real mount and deleted on another, through everything that could free it too early. */
import { afterAll, expect, test } from "bun:test";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

test("[SHARE-4] a deleted open file survives the deleter's umount, restarts of the node and the mount process, gc and fsck; its last close frees it", async () => {
  const node = await TestNode.start({ args: ["--gc-grace", "10ms"] });
  const deleter = await TestMount.mount(node);
  await using opener = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  const sum = await runOk("sh", ["-c", "head -c 3M /dev/urandom | tee file | sha256sum"], { cwd: deleter.path });
  const reader = Bun.spawn(["sh", "-c", "exec 3< file; echo >&2; read -r line; sha256sum <&3"], {
    cwd: opener.path,
    stdio: ["pipe", "pipe", "pipe"],
  });
  await reader.stderr.getReader().read();
  await runOk("rm", ["file"], { cwd: deleter.path });
  await deleter.unmount();
  expect(JSON.parse(await runOk(KISEKI, ["gc", "--json", ...(await mountArguments(node))]))).toMatchObject({
    freedChunks: 0,
    keptChunks: 0,
  });

  await node.restart("SIGKILL");
  const pid = findRuntimeEntry(opener.path)?.pid as number;
  process.kill(pid, "SIGKILL");
  await until(() => (findRuntimeEntry(opener.path)?.pid ?? pid) !== pid, "the next mount process");
  expect(await run(KISEKI, ["fsck", opener.path, "--data", "--credentials", await node.credentials("t")])).toMatchObject({ status: 0 });

  await reader.stdin.end();
  expect(await new Response(reader.stdout).text()).toBe(sum);
  await until(
    async () => Number(await runOk("df", ["--output=iused", opener.path]).then((text) => text.split("\n")[1])) === 1,
    "only the root to be left",
  );
});
