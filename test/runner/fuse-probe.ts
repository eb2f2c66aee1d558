/** Whether this user can mount with FUSE. Only an attempt tells: a container or a security module may forbid it although /dev/fuse opens. */
import { mkdtempSync, rmdirSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export async function isFuseUsable(): Promise<boolean> {
  if (Bun.which("fusermount3") === null) return false;
  const { loadLibfuse } = await import("#client/fuse/setup/libfuse-path.ts");
  if ((await loadLibfuse().catch(() => null)) === null) return false;
  const path = mkdtempSync(join(tmpdir(), "kiseki-test-probe-"));
  // fusermount3 sends the device to this descriptor. Bun's pipes are sockets, and reading from one discards the device.
  const env = { ...process.env, _FUSE_COMMFD: "1" };
  const helper = Bun.spawn(["fusermount3", "--", path], { env, stdout: "pipe", stderr: "ignore" });
  const [status] = await Promise.all([helper.exited, helper.stdout.bytes()]);
  if (status === 0) Bun.spawnSync(["fusermount3", "-u", "-z", path]);
  rmdirSync(path);
  return status === 0;
}
