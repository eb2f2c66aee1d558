/** Two teams on one machine. Each has a Kubernetes namespace, and a grant for the kiseki namespace `datasets`. */
import { expect } from "bun:test";
import { eventually } from "../cluster/wait.ts";
import { claimSpec, DRIVER, pod } from "../objects.ts";
import { runSection } from "../page.ts";
import { ADMINISTRATOR, asAdministrator, cluster, clusterTest, driverSettled, eventsOf, setValues, TIMEOUT } from "../site.ts";

const INLINE = { csi: { driver: DRIVER, nodePublishSecretRef: { name: "grant" } } };

const inTeam = (team: string, ...words: string[]): Promise<string> => cluster.kubectl(`--namespace=${team}`, ...words);
const inPodOf = (team: string, name: string, script: string): Promise<string> => inTeam(team, "exec", name, "--", "sh", "-ec", script);

async function startIn(team: string, name: string, volume: string | object): Promise<void> {
  await cluster.apply(pod(name, volume, { namespace: team }));
  await inTeam(team, "wait", "--for=condition=Ready", TIMEOUT, `pod/${name}`);
}

async function expectRefused(team: string, name: string, volume: string | object, cause: RegExp): Promise<void> {
  await cluster.apply(pod(name, volume, { namespace: team }));
  await eventually(`the refusal of ${name}`, async () => expect(await eventsOf(name, team)).toMatch(cause));
  expect(await inTeam(team, "get", `pod/${name}`, "--output=jsonpath={.status.phase}")).toBe("Pending");
  await inTeam(team, "delete", TIMEOUT, `pod/${name}`);
}

function claimOf(namespace: string, name: string, more: object): object {
  return {
    apiVersion: "v1",
    kind: "PersistentVolumeClaim",
    metadata: { name, namespace },
    spec: claimSpec("1Gi", { storageClassName: "", ...more }),
  };
}

/** A PersistentVolume and its claim `shared`. Both teams' have the same handle. */
function sharedVolume(namespace: string): object[] {
  const [name, secret] = [`shared-${namespace}`, { namespace, name: "grant" }];
  const csi = { driver: DRIVER, volumeHandle: "datasets", nodeStageSecretRef: secret, nodePublishSecretRef: secret };
  const spec = { capacity: { storage: "1Gi" }, accessModes: ["ReadWriteMany"], mountOptions: ["allow_other", "_netdev"], csi };
  return [{ apiVersion: "v1", kind: "PersistentVolume", metadata: { name }, spec }, claimOf(namespace, "shared", { volumeName: name })];
}

export function teamCases(): void {
  clusterTest("[POD-10] each team has the rights of its own grant, also if their PersistentVolumes have one handle", async () => {
    await runSection(cluster.workers.node1, "Give a team its own grant", { prelude: ADMINISTRATOR });
    await asAdministrator(`
      kubectl create namespace speech
      kiseki tenant grant kubernetes --namespace datasets --label speech --expires 2h --out speech.json
      kubectl -n speech create secret generic grant --from-file=credentials.json=speech.json`);
    await cluster.apply(
      claimOf("vision", "datasets", { accessModes: ["ReadOnlyMany"] }),
      ...sharedVolume("speech"),
      ...sharedVolume("vision"),
    );
    await startIn("speech", "writer", "shared");
    await inPodOf("speech", "writer", "echo speech >/data/notes");
    for (const claim of ["datasets", "shared"]) {
      await startIn("vision", claim, claim);
      expect(await inPodOf("vision", claim, "cat /data/notes; ! touch /data/new 2>&1")).toMatch(/^speech\n.*Read-only file system$/);
    }
  });

  clusterTest("[POD-11] a team's inline volumes are limited, and leave space for another team's", async () => {
    await runSection(cluster.control, "Limit what pods take of a machine");
    await driverSettled();
    for (const name of ["one", "two"]) await startIn("vision", name, INLINE);
    await expectRefused("vision", "three", INLINE, /^FailedMount: .*plugin\.maxInlineVolumes/m);
    await startIn("speech", "one", INLINE);
    await setValues("plugin.inlineVolumes=false");
    await expectRefused("speech", "two", INLINE, /^FailedMount: .*plugin\.inlineVolumes/m);
    expect(await inPodOf("speech", "one", "cat /data/notes")).toBe("speech");
  });

  clusterTest("[POD-10] a team whose grant is revoked gets no new pod, and the other team works on", async () => {
    await asAdministrator("kiseki tenant revoke kubernetes --label vision");
    await expectRefused("vision", "late", "shared", /^FailedMount: .*revoked/m);
    await inPodOf("speech", "writer", "echo more >>/data/notes; sync /data/notes");
    await cluster.kubectl("delete", TIMEOUT, "namespace/vision", "namespace/speech");
  });
}
