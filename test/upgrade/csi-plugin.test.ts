/** The CSI node plugin is upgraded from the last release, and rolled back, under a pod. test/kubernetes does so with the chart. */
import { afterAll, expect, test } from "bun:test";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { Code } from "#csi/grpc/status.ts";
import { status, TestMachine } from "../csi/support/plugin.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, TestNode } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { Locker } from "../support/posix/locker.ts";
import { releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

const PREVIOUS = await releaseBinary();

test.each([
  ["an upgrade", PREVIOUS, KISEKI],
  ["a rollback", KISEKI, PREVIOUS],
])(
  "[HOLDER-4, POD-1, POD-10] after %s, a volume keeps its open files, its locks and its owner, who renews its grant",
  async (_, from, to) => {
    declareFault();
    const node = await TestNode.start();
    const newGrant = async () => ({ grantFile: (await issueGrantFile(node, await node.credentials("t"))).file });
    const machine = new TestMachine(node);
    const first = await machine.startPlugin([], from);
    const volume = await machine.volume("default", { ...(await newGrant()), name: "a" }).stage();
    const path = await volume.publish("a");
    const [pod, rival] = [new Locker(), new Locker()];
    expect(await pod.all(`open f ${path}/file O_RDWR`, "flock f ex", "write f before")).toEqual(["ok", "ok", "6"]);

    first.kill("SIGKILL");
    await machine.startPlugin([], to);
    await until(() => machine.log().includes("taken over from another process"), "the live upgrade");
    expect(await rival.all(`open f ${path}/file O_RDWR`, "flock f ex", "read f")).toEqual(["ok", "EAGAIN", "before"]);
    expect(await pod.all("write f after!", "fsync f")).toEqual(["6", "ok"]);
    await Promise.all([pod.end(), rival.end()]);

    const other = machine.volume("default", { name: "b" });
    await expect(other.publish("b")).rejects.toMatchObject(status(Code.alreadyExists, "another PersistentVolume"));
    const renewed = await newGrant();
    await volume.publish("a", renewed);
    await until(() => machine.log().includes("the credentials were renewed"), "the renewal");
    expect(mountAt(await volume.publish("c", renewed))?.device).toBe(mountAt(path)?.device);
    await volume.end("a", "c");
    expect({ mounts: machine.mounts(), files: machine.stateFiles() }).toEqual({ mounts: [], files: [] });
  },
);
