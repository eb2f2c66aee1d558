/** The option holder and `kiseki mount --resume`, with a holder that is not kiseki's. test/csi/survival.test.ts has kiseki's own. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chownSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, declareFault, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { killClient, untilDead } from "../support/mount/mount-processes.ts";
import { Locker } from "../support/posix/locker.ts";
import { failureText } from "../support/usage.ts";

const NOBODY = 65_534;

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test("[HOLDER-1, HOLDER-2, HOLDER-3] any process can hold a mount, and resume it after both of its processes were killed", async () => {
  declareFault();
  const socket = join(tempDirectory("holder-"), "socket");
  const holder = new Dialog("python3", [join(import.meta.dir, "holder.py"), socket]);
  const ask = (command: string): Promise<string | null> => {
    holder.say(command);
    return holder.line();
  };
  expect(await holder.line()).toBe("ready");
  chownSync(socket, NOBODY, NOBODY);
  const mount = await TestMount.mount(node, { path: mountpoint(), args: ["-o", `holder=${socket}`] });
  expect(mount.log()).toContain(`it belongs to user ${NOBODY}`);
  chownSync(socket, 0, 0);
  expect(JSON.parse((await ask("receive")) ?? "")).toEqual({ mountpoint: mount.path, id: expect.any(String), replaces: null });
  expect(await ask(`resume ${mount.path}`)).toBe(`1 kiseki: ${mount.path}: its process or its supervisor still runs`);

  const application = new Locker();
  expect(await application.all(`open f ${mount.path}/f O_RDWR`, "flock f ex", "write f unflushed")).toEqual(["ok", "ok", "9"]);
  await untilDead(killClient(mount.path));
  await until(() => !mount.isRunning);
  expect(await ask("state")).toBe("0 True");
  const resumed = ask(`resume ${mount.path}`);
  expect(await application.all("fsync f", "read f", "close f")).toEqual(["ok", "unflushed", "ok"]);
  await application.end();
  expect(await runOk("cat", [join(mount.path, "f")])).toBe("unflushed");
  await mount.unmount();
  expect(await resumed).toBe("0 ");
  expect(await ask("state")).toBe("1 False");
  expect(await ask(`resume ${mount.path}`)).toContain("this mount has ended or was replaced");
  expect(await holder.end()).toBe("");
});

test.each([
  [["--resume", "/mnt"], "/mnt: --resume needs the mount's FUSE device and memory, from its holder, as descriptors 3 and 4"],
  [["--resume", "/mnt", "-o", "ro"], "--resume takes a mountpoint and no other option"],
  [["--no-join-cgroup", "/mnt"], "--no-join-cgroup needs --replace"],
])("kiseki mount %j is refused", async (args, message) => {
  const stderr = expect.stringMatching(failureText(message, { hasUsage: message.startsWith("--") }));
  expect(await kiseki(["mount", ...args])).toEqual({ status: 2, stdout: "", stderr });
});
