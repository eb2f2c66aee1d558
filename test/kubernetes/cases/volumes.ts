/** Dynamic, static, inline and ephemeral volumes. */
import { expect } from "bun:test";
import { eventually } from "../cluster/wait.ts";
import { claim, claimSpec, DRIVER, pod, staticVolume } from "../objects.ts";
import { asAdministrator, cluster, clusterTest, eventsOf, inPod, remove, start, TIMEOUT, volumeOf } from "../site.ts";

const USER = { runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000 };
const SIZE_MIB = "df -Pm /data | awk 'END { print $2 }'";
const WRITE_12_MIB = "dd if=/dev/urandom of=/data/large bs=1M count=12 conv=fsync 2>&1";

const inline = (volumeAttributes: object): object => ({
  csi: { driver: DRIVER, volumeAttributes, nodePublishSecretRef: { name: "grant" } },
});

export function volumeCases(): void {
  clusterTest("a pod that is not root writes through fsGroup, which changes only the volume's root", async () => {
    await start(claim("scratch", "8Mi"), pod("root", "scratch"));
    await inPod("root", "touch /data/old");
    await start(pod("user", "scratch", { securityContext: USER }));
    const owners = await inPod("user", "cd /data; mkdir d; echo kept >d/new; stat -c '%n %u:%g' . old d/new");
    expect(owners.split("\n")).toEqual([". 0:2000", "old 0:0", "d/new 1000:2000"]);
    await remove("pod/root");
  });

  clusterTest("a subPath shows one directory, which the kubelet creates, also where its own directory is a symbolic link", async () => {
    await start(
      pod("part", "scratch", { subPath: "d" }),
      pod("new-part", "scratch", { on: "node2", subPath: "runs/1", securityContext: USER }),
    );
    expect(await inPod("part", "grep -c '/data fuse.kiseki' /proc/mounts; ls /data")).toBe("1\nnew");
    await inPod("new-part", "echo result >/data/out");
    await remove("pod/part", "pod/new-part");
    expect(await inPod("user", "cat /data/runs/1/out")).toBe("result");
  });

  clusterTest("a full quota gives EDQUOT, and an expansion reaches the running pod", async () => {
    expect(await inPod("user", SIZE_MIB)).toBe("8");
    expect(await inPod("user", `! ${WRITE_12_MIB}`)).toContain("Disk quota exceeded");
    await cluster.apply(claim("scratch", "64Mi"));
    await cluster.kubectl("wait", "--for=jsonpath={.status.capacity.storage}=64Mi", TIMEOUT, "pvc/scratch");
    await eventually("the new size in df", async () => expect(await inPod("user", SIZE_MIB)).toBe("64"));
    expect(await inPod("user", WRITE_12_MIB)).toContain("12+0 records out");
  });

  clusterTest("the deletion of a claim can be undone", async () => {
    const volume = await volumeOf("scratch");
    await remove("pod/user", "pvc/scratch");
    await cluster.kubectl("wait", "--for=delete", TIMEOUT, `pv/${volume}`);
    expect(await asAdministrator("kiseki namespace list")).not.toContain(volume);
    await asAdministrator(`kiseki namespace undelete ${volume}`);
    await start(...staticVolume("restored", volume), pod("restored", "restored", { on: "node2" }));
    expect(await inPod("restored", "cat /data/d/new")).toBe("kept");
    await remove("pod/restored");
  });

  clusterTest("a static volume shares a directory and its locks with an ordinary mount", async () => {
    await asAdministrator(`
      kiseki namespace create project
      mkdir -p /mnt/project && kiseki mount /mnt/project --namespace project
      mkdir /mnt/project/shared && echo from the host >/mnt/project/shared/host && touch /mnt/project/private`);
    await start(...staticVolume("project", "project", { subdir: "/shared" }), pod("member", "project", { on: "node2" }));
    expect(await inPod("member", "ls /data; cat /data/host; echo from the pod >/data/pod")).toBe("host\nfrom the host");
    const whileLocked = "flock /mnt/project/shared/pod kubectl exec member -- locker try /data/pod";
    expect(await asAdministrator(`cat /mnt/project/shared/pod; ${whileLocked}`)).toBe("from the pod\nflock held, fcntl free");
    await asAdministrator("kiseki umount /mnt/project");
    await remove("pod/member");
  });

  clusterTest("an inline volume has the access of the pod's own grant, and a refusal gives its cause in an event", async () => {
    await asAdministrator(`
      kiseki tenant grant kubernetes --namespace project:ro --expires 2h --out grant.json
      kubectl create secret generic grant --from-file=credentials.json=grant.json`);
    await cluster.apply(
      pod("other-volume", inline({ volume: await volumeOf("results") })),
      pod("bad-option", inline({ options: "log_file=/tmp/log" })),
    );
    await start(pod("inline", inline({ volume: "project" })));
    expect(await inPod("inline", "cat /data/shared/pod; ! touch /data/new 2>&1")).toMatch(/^from the pod\n.*Read-only file system$/);
    await eventually("both refusals", async () => {
      expect(await eventsOf("other-volume")).toMatch(/^FailedMount: .*grant/m);
      expect(await eventsOf("bad-option")).toMatch(/^FailedMount: .*log_file/m);
    });
    await remove("pod/inline", "pod/other-volume", "pod/bad-option");
  });

  clusterTest("an ephemeral volume ends with its pod", async () => {
    await start(pod("brief", { ephemeral: { volumeClaimTemplate: { spec: claimSpec("1Gi", { accessModes: ["ReadWriteOnce"] }) } } }));
    await inPod("brief", "echo temporary >/data/file");
    const volume = await volumeOf("brief-data");
    expect(await asAdministrator("kiseki namespace list")).toContain(volume);
    await remove("pod/brief");
    await cluster.kubectl("wait", "--for=delete", TIMEOUT, `pv/${volume}`);
    expect(await asAdministrator("kiseki namespace list")).not.toContain(volume);
  });
}
