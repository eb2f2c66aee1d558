/** The chart has another path to the kubelet's directory than the kubelet itself, as by default on MicroK8s. */
import { expect } from "bun:test";
import { KUBELET_ALIAS, KUBELET_DIRECTORY } from "../cluster/cluster.ts";
import { eventually } from "../cluster/wait.ts";
import { pod } from "../objects.ts";
import { cluster, clusterTest, eventsOf, field, inPod, remove, setValues, start } from "../site.ts";

export function kubeletDirectoryCases(): void {
  clusterTest("[POD-12] no pod starts on the machine's own disk, and the value that its event names corrects the chart", async () => {
    for (const worker of Object.values(cluster.workers))
      await eventually(`no mount on ${worker.name}`, async () =>
        expect(await worker.shell("cat /proc/mounts")).not.toContain("fuse.kiseki"),
      );
    // A kubelet connects to the path that the plugin registers, so it finds the plugin by either name.
    await setValues(`plugin.kubeletDir=${KUBELET_ALIAS}`);
    const pods = [pod("node1", "results"), pod("node2", "results", { on: "node2" })];
    await cluster.apply(...pods);
    for (const name of Object.keys(cluster.workers)) {
      const remedy = `plugin.kubeletDir (--kubelet-dir) to ${KUBELET_DIRECTORY},`;
      await eventually(`the refusal on ${name}`, async () => expect(await eventsOf(name)).toContain(remedy));
      expect(await field(`pod/${name}`, ".status.phase")).toBe("Pending");
    }
    await setValues(`plugin.kubeletDir=${KUBELET_DIRECTORY}`);
    await start(...pods);
    for (const name of Object.keys(cluster.workers)) expect(await inPod(name, "cat /data/greeting")).toBe("hello");
    await remove("pod/node1", "pod/node2");
  });
}
