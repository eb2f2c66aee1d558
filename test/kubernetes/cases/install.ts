/** The first installation, on an empty cluster. */
import { expect } from "bun:test";
import { VERSION } from "#common/version.ts";
import { KISEKI } from "../../support/resources.ts";
import { eventually } from "../cluster/wait.ts";
import { DRIVER, pod } from "../objects.ts";
import { runSection } from "../page.ts";
import { provideRelease } from "../release.ts";
import { cluster, clusterTest, field, inDriver, inPod, remove, start } from "../site.ts";

const CURL_CANNOT_CONNECT = 7;

export function installCases(): void {
  clusterTest("helm install and one claim give a volume that two machines share", async () => {
    await provideRelease(cluster.shared, { binary: KISEKI, version: VERSION });
    for (const worker of Object.values(cluster.workers)) await runSection(worker, "Install");
    await runSection(cluster.control, "With a storage node in the cluster");
    await runSection(cluster.control, "Create a volume");
    expect(await field("csinodes", ".items[*].spec.drivers[*].name")).toBe(`${DRIVER} ${DRIVER}`);
    await start(pod("first", "results"), pod("second", "results", { on: "node2" }));
    await inPod("first", "grep -q '/data fuse.kiseki' /proc/mounts; echo hello >/data/greeting");
    expect(await inPod("second", "cat /data/greeting")).toBe("hello");
  });

  clusterTest("the controller and the storage node serve metrics through their Services, and a plugin only to its machine", async () => {
    const token = atob(await inDriver("get", "secret/kiseki-storage", "--output=jsonpath={.data.token}"));
    const expected = { controller: "kiseki_csi_controller_leader 1", storage: "kiseki_node_" };
    for (const [component, text] of Object.entries(expected)) {
      const format = "--output=jsonpath={.items[0].endpoints[0].addresses[0]}:{.items[0].ports[0].port}";
      const address = await inDriver("get", "endpointslices", `--selector=kubernetes.io/service-name=kiseki-${component}-metrics`, format);
      const curl = ["curl", "--silent", "--show-error", "--fail", "--oauth2-bearer", token, `http://${address}/metrics`];
      expect(await cluster.control.ok(curl)).toContain(text);
    }
    const scrape = (host: string): string[] => ["curl", "--silent", "--fail", `http://${host}:9404/metrics`];
    expect(await cluster.workers.node1.ok(scrape("127.0.0.1"))).toContain("kiseki_csi_volume_healthy{");
    const address = await field("node/node1", '.status.addresses[?(@.type=="InternalIP")].address');
    expect(await cluster.control.run(scrape(address))).toMatchObject({ status: CURL_CANNOT_CONNECT });
    await eventually("the kubelet's volume stats", async () => {
      const metrics = await cluster.kubectl("get", "--raw", "/api/v1/nodes/node1/proxy/metrics");
      expect(Number(/^kubelet_volume_stats_capacity_bytes\{.*"results"\} (.*)/m.exec(metrics)?.[1])).toBe(10 * 2 ** 30);
    });
    await remove("pod/first", "pod/second");
  });

  clusterTest("no account of the driver can read a Secret, and the plugin's has no rights at all", async () => {
    const rightsOf = (account: string): Promise<string> =>
      inDriver("auth", "can-i", "--list", `--as=system:serviceaccount:kiseki:${account}`);
    expect(await rightsOf("kiseki-plugin")).toBe(await rightsOf("default"));
    expect(await rightsOf("kiseki-controller")).not.toContain("secrets");
    expect(await rightsOf("kiseki-storage")).toMatch(/^secrets +\[\] +\[\] +\[create\]$/m);
  });
}
