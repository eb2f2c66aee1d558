/** A batch with small chunks waits for more files. Nothing that happens to the mount meanwhile may lose one of them. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { ControlClient } from "#client/control/client.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

const CONTENT =
  "import os, random, select, sys; content = lambda i: random.Random(f'{os.path.basename(sys.argv[1])} {i}').randbytes(110_000)";
/** Closes files until it gets a line, and prints their number. At this pace, only its timer sends a batch. */
const WRITER = py`
  ${CONTENT}
  os.mkdir(sys.argv[1]); count = 0
  while not select.select([sys.stdin], [], [], 0.05)[0]:
      with open(f"{sys.argv[1]}/{count}", "wb") as file: file.write(content(count))
      count += 1
  print(count, flush=True)
`;
const READER = py`
  ${CONTENT}
  print(sum(open(f"{sys.argv[1]}/{name}", "rb").read() == content(name) for name in os.listdir(sys.argv[1])))
`;
/** The records of three files: a name, attributes and a region each. */
const WAITING_RECORDS = 9;

describe.each([
  ["the owner", 0],
  ["a chunk server", 1],
])("with uploads to %s", (_, servers) => {
  let node: TestNode;
  beforeAll(async () => {
    node = await TestNode.start({ args: ["--chunk-servers", `${servers}`] });
    await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=200", "--data-dir", node.dataDir]);
  });

  const rotate = async (...options: string[]): Promise<string> =>
    await runOk(KISEKI, ["tenant", "rotate", "t", "--data-addr", node.addr, "--credentials", await node.credentials("t"), ...options]);

  const EVENTS: Record<string, (mount: TestMount) => Promise<unknown>> = {
    "[CRED-6] a key rotation": async (mount) => {
      // The frozen mount keeps its batch until the new key is in force.
      mount.freeze();
      await rotate().finally(() => mount.resume());
      await until(() => mount.log().includes("a new data key is in use"), "the new key");
    },
    "[CRED-6] a key rotation that rewrites the data": () => rotate("--rewrite"),
    "[CRASH-1] a kill of the mount process": async (mount) => {
      const { pid } = mount;
      process.kill(pid, "SIGKILL");
      await until(() => mount.pid !== pid && mount.pid !== mount.supervisorPid, "a new mount process");
    },
    "[UPGRADE-1] a live upgrade": (mount) => runOk(KISEKI, ["mount", "--replace", mount.path]),
  };

  test.each(Object.entries(EVENTS))("%s loses no file of a waiting batch", async (title, event) => {
    const name = Bun.hash(title).toString();
    // Without a cache, only the batch and the journal have the content.
    await using mount = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
    const control = new ControlClient(findRuntimeEntry(mount.path)?.control ?? "");
    const writer = new Dialog("python3", ["-c", WRITER, join(mount.path, name)]);
    await until(async () => ((await control.stats()).exclusive?.unsent ?? 0) >= WAITING_RECORDS, "a batch that waits");
    await event(mount);
    writer.say("stop");
    const count = await writer.line();
    await writer.end();
    await mount.unmount();
    await using other = await TestMount.mount(node);
    expect(await runOk("python3", ["-c", READER, join(other.path, name)])).toBe(`${count}\n`);
  });
});
