/** The chart's checks of its values, and the settings that the test cluster cannot run. Needs Helm, but no cluster. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { REPO } from "../runner/repo.ts";
import { cleanUp, run, tempDirectory } from "../support/harness.ts";
import { oldestHelm } from "./cluster/programs.ts";

const INSTALL_TIMEOUT_MS = 900_000;
const EXTERNAL = "dataAddr=store1:9100";

let program: string;
beforeAll(async () => {
  program = await oldestHelm();
}, INSTALL_TIMEOUT_MS);
afterAll(cleanUp);

const helm = (command: string[], values: string) =>
  run(program, [...command, join(REPO, "contrib/kubernetes"), "--kube-version=1.34.0", `--set=${values}`], {
    env: { HOME: tempDirectory("home-"), KUBECONFIG: "/dev/null" },
  });

async function render(values: string): Promise<Record<string, unknown>> {
  const { status, stdout, stderr } = await helm(["template", "site", "--namespace=storage"], values);
  expect(status, stderr).toBe(0);
  const objects = (Bun.YAML.parse(stdout) as ({ kind: string; metadata: { name: string } } | null)[]).filter((object) => object !== null);
  return Object.fromEntries(objects.map((object) => [`${object.kind}/${object.metadata.name}`, object]));
}

test.each([EXTERNAL, "storage.enabled=true,storage.machine=node1"])("helm lint accepts %s", async (values) => {
  expect(await helm(["lint", "--strict"], values)).toMatchObject({ status: 0 });
});

test.each([
  ["logLevel=info", "set either dataAddr"],
  [`${EXTERNAL},storage.enabled=true,storage.machine=node1`, "set either dataAddr"],
  ["storage.enabled=true", "set either storage.machine"],
  ["storage.enabled=true,storage.storageClass=kiseki", "cannot store its own data"],
  [`${EXTERNAL},controller.tls.secret=mine`, "set both controller.tls.secret and controller.tls.ca"],
  ["dataAddr=store1", "dataAddr"],
  [`${EXTERNAL},plugin.cachemax=1G`, "cachemax"],
  [`${EXTERNAL},plugin.kubeletDir=kubelet`, "kubeletDir"],
  [`${EXTERNAL},plugin.maxVolumes=0`, "maxVolumes"],
  [`${EXTERNAL},plugin.cacheShared=/var/kept`, "cacheShared"],
  [`${EXTERNAL},plugin.cacheSharedTtl=week`, "cacheSharedTtl"],
])("%s is refused", async (values, message) => {
  expect(await helm(["template", "site"], values)).toMatchObject({ status: 1, stderr: expect.stringContaining(message) });
});

test("with a certificate of the site's own, every rendering is the same and has no Secret", async () => {
  const values = `${EXTERNAL},controller.tls.secret=mine,controller.tls.ca=PEM`;
  const objects = await render(values);
  expect(await render(values)).toEqual(objects);
  expect(Object.keys(objects).filter((name) => name.startsWith("Secret/"))).toEqual([]);
  expect(objects["ConfigMap/site-controller"]).toMatchObject({ data: { "ca.crt": "PEM" } });
  expect(JSON.stringify(objects["Deployment/site-controller"])).toContain('"secretName":"mine"');
});

test("the snapshotter, the ServiceMonitor, a registry and another kubelet directory reach their objects", async () => {
  const image = "image.repository=example/kiseki,image.tag=t,image.pullSecrets={login}";
  const objects = await render(`${EXTERNAL},${image},controller.snapshotterImage=s,metrics.serviceMonitor=true,plugin.kubeletDir=/k`);
  expect(objects).toContainKeys(["VolumeSnapshotClass/site", "ServiceMonitor/site"]);
  const pod = (spec: object): object => ({ spec: { template: { spec: { imagePullSecrets: [{ name: "login" }], ...spec } } } });
  expect(objects["Deployment/site-controller"]).toMatchObject(pod({ containers: [{ image: "example/kiseki:t" }, { image: "s" }] }));
  const args = expect.arrayContaining(["--kubelet-dir=/k", "--controller=https://site-controller.storage.svc:9443"]);
  const volumes = expect.arrayContaining([{ name: "kubelet", hostPath: { path: "/k", type: "Directory" } }]);
  expect(objects["DaemonSet/site-plugin"]).toMatchObject(pod({ containers: [{ args }], volumes }));
});

test("a plugin's metrics leave its machine only on request", async () => {
  for (const [values, host] of [
    ["logLevel=info", "127.0.0.1"],
    ["plugin.metricsExposed=true", "0.0.0.0"],
    ["metrics.serviceMonitor=true", "0.0.0.0"],
  ]) {
    const objects = await render(`${EXTERNAL},${values}`);
    const plugin = JSON.stringify(objects["DaemonSet/site-plugin"]);
    expect(plugin).toContain(`"--metrics=${host}:9404"`);
    const isExposed = host !== "127.0.0.1";
    expect(["Service/site-plugin-metrics" in objects, plugin.includes("prometheus.io/scrape")]).toEqual([isExposed, isExposed]);
  }
});

test("a key that the chart creates has a guard, which outlasts the release", async () => {
  const names = ["ValidatingAdmissionPolicy/site-key.storage", "ValidatingAdmissionPolicyBinding/site-key.storage"];
  const objects = await render("storage.enabled=true,storage.machine=m");
  for (const name of names) expect(objects[name]).toMatchObject({ metadata: { annotations: { "helm.sh/resource-policy": "keep" } } });
  expect(await render(EXTERNAL)).not.toContainAnyKeys(names);
});

test("the limits of a machine reach its plugin", async () => {
  const argsWith = async (values: string): Promise<string> => JSON.stringify((await render(values))["DaemonSet/site-plugin"]);
  expect(await argsWith(EXTERNAL)).toContain('"--max-volumes=100","--max-inline-volumes=32","--log-level');
  const limits = "plugin.maxVolumes=7,plugin.maxInlineVolumes=2,plugin.inlineCacheMax=1G,plugin.inlineVolumes=false";
  expect(await argsWith(`${EXTERNAL},${limits}`)).toContain(
    '"--max-volumes=7","--max-inline-volumes=2","--inline-cache-max=1G","--no-inline-volumes"',
  );
  expect(await argsWith(EXTERNAL)).not.toContain("cache_encryption");
  expect(await argsWith(`${EXTERNAL},plugin.cacheEncryption=false`)).toContain('"-o","cache_encryption=off"');
});

test("kept pools are off by default, and are in a directory that the plugin has either way", async () => {
  const plugin = async (values: string): Promise<unknown> => (await render(`${EXTERNAL},${values}`))["DaemonSet/site-plugin"];
  const [off, on] = [await plugin("plugin.cacheDir=/nvme"), await plugin("plugin.cacheDir=/nvme,plugin.cacheShared=true")];
  expect(JSON.stringify(off)).not.toContain("cache_shared");
  expect(JSON.stringify(on)).toContain('"-o","cache_shared=/var/cache/kiseki/kept,cache_shared_ttl=7d"');
  expect(JSON.stringify(await plugin("plugin.cacheShared=true,plugin.cacheSharedTtl=12h"))).toContain(',cache_shared_ttl=12h"');
  const containers = [{ volumeMounts: expect.arrayContaining([{ name: "cache", mountPath: "/var/cache/kiseki" }]) }];
  const volumes = expect.arrayContaining([{ name: "cache", hostPath: { path: "/nvme", type: "DirectoryOrCreate" } }]);
  for (const each of [off, on]) expect(each).toMatchObject({ spec: { template: { spec: { containers, volumes } } } });
});

test.each([
  ["plugin", "DaemonSet"],
  ["controller", "Deployment"],
  ["storage", "StatefulSet"],
])("the %s gets labels, annotations, variables and volumes, but keeps the labels that select it", async (part, kind) => {
  const values = [
    ...[
      "podLabels.team=a",
      "podLabels.app\\.kubernetes\\.io/component=other",
      "podAnnotations.note=b",
      "env[0].name=CA",
      "env[0].value=/ca",
    ],
    ...[
      "extraVolumes[0].name=ca",
      "extraVolumes[0].configMap.name=c",
      "extraVolumeMounts[0].name=ca",
      "extraVolumeMounts[0].mountPath=/ca",
    ],
  ];
  const objects = await render(`storage.enabled=true,storage.machine=m,holder.podLabels.team=h,${values.map((it) => `${part}.${it}`)}`);
  const having = (item: object): unknown => expect.arrayContaining([item]);
  const metadata = { labels: { team: "a", "app.kubernetes.io/component": part }, annotations: { note: "b" } };
  const container = { env: having({ name: "CA", value: "/ca" }), volumeMounts: having({ name: "ca", mountPath: "/ca" }) };
  const spec = { containers: [container], volumes: having({ name: "ca", configMap: { name: "c" } }) };
  expect(objects[`${kind}/site-${part}`]).toMatchObject({ spec: { template: { metadata, spec } } });
  expect(objects["DaemonSet/site-holder"]).toMatchObject({ spec: { template: { metadata: { labels: { team: "h" } } } } });
});

test("only a storage node that cannot move returns to a cordoned machine", async () => {
  const storageWith = async (values: string): Promise<string> =>
    JSON.stringify((await render(`storage.enabled=true,${values}`))["StatefulSet/site-storage"]);
  expect(await storageWith("storage.machine=m,storage.tolerations[0].key=own")).toMatch(/"own".*node.kubernetes.io\/unschedulable/);
  expect(await storageWith("storage.storageClass=other")).not.toContain("tolerations");
});
