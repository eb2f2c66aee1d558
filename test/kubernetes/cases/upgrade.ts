/** The upgrade from the last release's chart and image, under running pods. It leaves the cluster empty again. */
import { expect } from "bun:test";
import { VERSION } from "#common/version.ts";
import { RELEASE, releaseBinary } from "../../support/releases.ts";
import { KISEKI } from "../../support/resources.ts";
import { eventually } from "../cluster/wait.ts";
import { DRIVER, pod } from "../objects.ts";
import { runSection } from "../page.ts";
import { provideRelease, type Release } from "../release.ts";
import { asAdministrator, cluster, clusterTest, driverSettled, field, inPod, remove, start, TIMEOUT, volumeOf } from "../site.ts";
import { Writer } from "../writer.ts";
import { deleteDriverNamespace } from "./reinstall.ts";

async function provide(release: Release): Promise<void> {
  await provideRelease(cluster.shared, release);
  for (const worker of Object.values(cluster.workers)) await runSection(worker, "Install", { version: release.version });
}

/** Those of the mount processes on both machines. */
async function mountVersions(): Promise<Set<string>> {
  const script = "for pid in $(pgrep -f 'kiseki mount-proces[s] '); do /proc/$pid/exe --version | sed -n 1p; done";
  const outputs = await Promise.all(Object.values(cluster.workers).map((worker) => worker.shell(script)));
  return new Set(outputs.join("\n").match(/\d+\.\d+\.\d+/g));
}

export function upgradeCases(): void {
  const writer = new Writer("veteran");

  clusterTest("[HOLDER-4] pods of the last release keep their open files and locks through the upgrade", async () => {
    await provide({ ...RELEASE, binary: await releaseBinary() });
    await runSection(cluster.control, "With a storage node in the cluster");
    await writer.start();
    await asAdministrator(`
      kiseki tenant grant kubernetes --namespace ${await volumeOf(writer.name)} --expires 2h --out veteran.json
      kubectl create secret generic veteran --from-file=credentials.json=veteran.json`);
    await start(pod("veteran-inline", { csi: { driver: DRIVER, nodePublishSecretRef: { name: "veteran" } } }, { on: "node2" }));
    await inPod("veteran-inline", "echo before >/data/inline");
    expect(await mountVersions()).toEqual(new Set([RELEASE.version]));

    await provide({ binary: KISEKI, version: VERSION });
    await runSection(cluster.control, "Upgrade");
    await driverSettled();
    expect(await mountVersions()).toEqual(new Set([VERSION]));
    await writer.expectUndisturbed();
    await inPod("veteran-inline", "echo after >>/data/inline");
    expect(await field("csinodes", ".items[*].spec.drivers[*].allocatable.count")).toBe("100 100");
  });

  clusterTest("a volume that the last release has staged takes a new pod, and ends without a trace", async () => {
    await start(pod("newcomer", writer.name));
    await remove("pod/veteran-inline");
    expect(await inPod("newcomer", "cat /data/inline")).toBe("before\nafter");
    await writer.expectCompleteFile();
    const volume = await volumeOf(writer.name);
    await remove("pod/newcomer", `pvc/${writer.name}`);
    await cluster.kubectl("wait", "--for=delete", TIMEOUT, `pv/${volume}`);
    for (const worker of Object.values(cluster.workers))
      await eventually(`no record on ${worker.name}`, async () => expect(await worker.shell("ls /run/kiseki-csi/csi")).toBe("locks"));

    await runSection(cluster.control, "Uninstall");
    await deleteDriverNamespace();
    await cluster.workers.node1.shell("rm -r /var/lib/kiseki-storage issuer.json");
  });
}
