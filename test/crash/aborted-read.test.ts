/** An unmount can meet a request that the kernel is handing over. A real one does so too rarely for a test, so strace gives its error. */
// @needs root, strace
import { afterAll, expect, test } from "bun:test";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

test("a mount whose read of the FUSE device is aborted ends as after an unmount", async () => {
  await using node = await TestNode.start();
  await using mount = await TestMount.mount(node);
  const inject = ["-P", "/dev/fuse", "-e", "trace=read", "-e", "inject=read:error=ECONNABORTED:when=1"];
  await using tracer = Bun.spawn(["strace", "-q", "-p", String(mount.pid), ...inject], { stderr: "pipe" });
  await using _caller = Bun.spawn(["sh", "-c", 'while sleep 0.05; do stat -f "$0"; done', mount.path], {
    stdout: "ignore",
    stderr: "ignore",
  });
  expect(await tracer.stderr.text()).toMatch(/ECONNABORTED.*INJECTED.*exited with 0/s);
  expect(mount.log()).not.toContain("reading the FUSE device failed");
});
