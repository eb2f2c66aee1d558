/** Removing the driver, and installing it in other ways. */
import { expect } from "bun:test";
import { eventually } from "../cluster/wait.ts";
import { pod } from "../objects.ts";
import { runSection } from "../page.ts";
import { CHART, cluster, clusterTest, driverSettled, inDriver, inPod, remove, start, TIMEOUT } from "../site.ts";

const LEFTOVERS = `
grep fuse.kiseki /proc/self/mounts
pgrep -af 'kiseki mount-(process|keeper) '
grep -rl grantKey /run/kiseki-csi
find /var/cache/kiseki-csi -type f -size +0`;

/** The storage node's directory on node1, as a volume of another driver. */
const LOCAL_VOLUME = {
  apiVersion: "v1",
  kind: "PersistentVolume",
  metadata: { name: "local" },
  spec: {
    storageClassName: "local",
    capacity: { storage: "100Gi" },
    accessModes: ["ReadWriteOnce"],
    local: { path: "/var/lib/kiseki-storage" },
    nodeAffinity: {
      required: { nodeSelectorTerms: [{ matchExpressions: [{ key: "kubernetes.io/hostname", operator: "In", values: ["node1"] }] }] },
    },
  },
};

async function uninstall(): Promise<void> {
  await runSection(cluster.control, "Uninstall");
  await eventually("the driver's pods to end", async () => expect(await inDriver("get", "pods", "--output=name")).toBe(""));
}

async function install(values: string): Promise<void> {
  await cluster.control.ok(["helm", "install", "kiseki", CHART, "--namespace=kiseki", `--set=storage.enabled=true,${values}`]);
}

/** Deletes the namespace of an uninstalled driver, which the key's guard refuses until it is deleted itself. */
export async function deleteDriverNamespace(): Promise<void> {
  for (const object of ["namespace/kiseki", "secret/kiseki-credentials"])
    await expect(inDriver("delete", object)).rejects.toThrow("has the only key");
  await runSection(cluster.control, "Delete the key");
  await eventually("the policy to end", () => cluster.kubectl("delete", "--dry-run=server", "namespace/kiseki"));
  await cluster.kubectl("delete", TIMEOUT, "namespace/kiseki");
}

export function reinstallCases(): void {
  clusterTest("when the last pod has ended, no machine has a mount, a grant or cached data", async () => {
    await remove("pods", "--all");
    for (const worker of Object.values(cluster.workers)) {
      await eventually(`a clean ${worker.name}`, async () => expect((await worker.run(["sh"], { stdin: LEFTOVERS })).stdout).toBe(""));
    }
  });

  clusterTest("after helm uninstall, a storage node on the wrong machine refuses to start empty", async () => {
    await uninstall();
    await install("storage.machine=node2");
    await eventually("the refusal", async () => {
      expect(await inDriver("logs", "kiseki-storage-0", "--container=setup")).toContain("give the node its earlier disk");
    });
    await uninstall();
  });

  clusterTest("the data and the keys outlast helm uninstall; the node also runs on a claim, with a chunk server", async () => {
    await cluster.apply(LOCAL_VOLUME);
    await install("storage.storageClass=local,storage.chunkServers=1,controller.replicas=2");
    await driverSettled();
    await start(pod("later", "results", { on: "node2" }), pod("copy", "copy"));
    expect(await inPod("later", "cat /data/greeting")).toBe("hello");
    expect(await inPod("copy", "cd /data; sha256sum train/20")).toBe(await cluster.control.shell("sha256sum train/20"));
    await remove("pods", "--all");
    await remove("pvc/results");
    await uninstall();
    expect(await inDriver("get", "pvc", "--output=name")).toBe("persistentvolumeclaim/data-kiseki-storage-0");
  });

  clusterTest("the driver works with a storage node outside the cluster", async () => {
    const { control } = cluster;
    await deleteDriverNamespace();
    await control.shell("rm issuer.json; mkdir /srv");
    control.start("kiseki", ["kiseki", "serve", "--data-dir=/srv/kiseki", "--chunk-servers=0"]);
    await eventually("the storage node", () => control.ok(["cat", "/srv/kiseki/listen"]));
    await control.shell("kiseki tenant create acme --ca /srv/kiseki/pki --out acme.json");
    await runSection(control, "With your own storage nodes");
    await runSection(control, "Create a volume");
    await start(pod("outside", "results"));
    await inPod("outside", "echo outside >/data/file");
    const read = "kiseki cat kiseki://$(kubectl get pvc/results --output=jsonpath={.spec.volumeName})/file";
    expect(await control.shell(`${read} --data-addr localhost:9100 --credentials acme.json`)).toBe("outside");
  });

  clusterTest("the issuer can be replaced while a pod runs, without a restart of the controller", async () => {
    await cluster.control.shell(`
      old=$(kiseki tenant list --ca /srv/kiseki/pki | awk '/issuer/ && match($0, /serial [0-9a-f]+/) { print substr($0, RSTART + 7, RLENGTH - 7) }')
      kiseki tenant issuer acme --ca /srv/kiseki/pki --credentials issuer.json --label kubernetes --out next.json
      kubectl -n kiseki create secret generic kiseki-credentials --from-file=issuer.json=next.json --dry-run=client --output=json |
        kubectl replace --filename=-
      kiseki tenant revoke acme --ca /srv/kiseki/pki --serial "$old" --keep-grants`);
    await start(pod("next", "results", { on: "node2" }));
    await inPod("outside", "echo still >/data/file");
    expect(await inPod("next", "cat /data/file")).toBe("still");
    const restarts = "--output=jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    expect(await inDriver("get", "pods", "--selector=app.kubernetes.io/component=controller", restarts)).toBe("0");
    await remove("pods", "--all");
  });
}
