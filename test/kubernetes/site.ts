/** The test cluster as the users and the administrator of the driver see it. */
import { test } from "bun:test";
import { tempDirectory } from "../support/resources.ts";
import { Cluster, type WorkerName } from "./cluster/cluster.ts";
import { TIMEOUT_S } from "./cluster/wait.ts";

/** A case has several waits, each with its own deadline. */
export const CASE_TIMEOUT_MS = 30 * 60_000;
export const TIMEOUT = `--timeout=${TIMEOUT_S}s`;
export const CHART = "/usr/share/kiseki/kubernetes";

/** Set by startCluster(). */
export let cluster: Cluster;

export async function startCluster(): Promise<void> {
  cluster = await Cluster.start(tempDirectory("kubernetes-"));
}

const DIAGNOSIS = `
kubectl get pods,pvc,pv --all-namespaces --output=wide
kubectl get events --all-namespaces --sort-by=lastTimestamp | tail -n 40
kubectl -n kiseki logs --selector=app.kubernetes.io/name=kiseki --all-containers --prefix --ignore-errors --tail=30
`;

/** Defines a test that prints the cluster's state when it fails, because the cluster is gone afterwards. */
export function clusterTest(title: string, body: () => Promise<void>): void {
  const diagnosed = async (): Promise<void> => {
    try {
      await body();
    } catch (error) {
      console.error((await cluster.control.run(["bash", "-c", DIAGNOSIS])).stdout);
      throw error;
    }
  };
  test(title, diagnosed, CASE_TIMEOUT_MS);
}

/** kubectl in the driver's namespace. */
export const inDriver = (...words: string[]): Promise<string> => cluster.kubectl("--namespace=kiseki", ...words);
/** A field of an object such as pod/NAME, by its JSONPath. */
export const field = (object: string, path: string): Promise<string> => cluster.kubectl("get", object, `--output=jsonpath={${path}}`);
export const volumeOf = (claim: string): Promise<string> => field(`pvc/${claim}`, ".spec.volumeName");
export const inPod = (name: string, script: string): Promise<string> => cluster.kubectl("exec", name, "--", "sh", "-ec", script);

/** Creates the objects, and waits until all pods among them are ready. */
export async function start(...objects: object[]): Promise<void> {
  const pods = (await cluster.apply(...objects)).filter((name) => name.startsWith("pod/"));
  await cluster.kubectl("wait", "--for=condition=Ready", TIMEOUT, ...pods);
}

export async function remove(...objects: string[]): Promise<void> {
  await cluster.kubectl("delete", TIMEOUT, ...objects);
}

/** A line of "REASON: MESSAGE" for each event of an object. */
export function eventsOf(name: string, namespace = "default"): Promise<string> {
  const format = '--output=jsonpath={range .items[*]}{.reason}: {.message}{"\\n"}{end}';
  return cluster.kubectl("get", "events", `--namespace=${namespace}`, `--field-selector=involvedObject.name=${name}`, format);
}

/** Gives `kiseki` the address of the chart's storage node, and the issuer file. */
export const ADMINISTRATOR = "export KISEKI_DATA_ADDR=kiseki-storage.kiseki.svc.cluster.local:9100 KISEKI_CREDENTIALS=$PWD/issuer.json";
/** Runs a script on node1. */
export const asAdministrator = (script: string): Promise<string> => cluster.workers.node1.shell(`${ADMINISTRATOR}\n${script}`);

/** The names of the driver's pods of one kind on a machine. */
export async function driverPods(component: "plugin" | "holder", machine: WorkerName): Promise<string[]> {
  const selectors = [`--selector=app.kubernetes.io/component=${component}`, `--field-selector=spec.nodeName=${machine}`];
  return (await inDriver("get", "pods", ...selectors, "--output=name")).split("\n").filter((name) => name !== "");
}

/** Waits until the driver has only its newest pods, and they are ready. */
export async function driverSettled(): Promise<void> {
  await inDriver("rollout", "status", TIMEOUT, "daemonset,deployment,statefulset");
  const ending = await inDriver("get", "pods", "--output=jsonpath={.items[?(.metadata.deletionTimestamp)].metadata.name}");
  for (const name of ending.match(/\S+/g) ?? []) await inDriver("wait", "--for=delete", TIMEOUT, `pod/${name}`);
}

export async function setValues(...values: string[]): Promise<void> {
  await cluster.control.ok(["helm", "upgrade", "kiseki", CHART, "--namespace=kiseki", "--reset-then-reuse-values", `--set=${values}`]);
  await driverSettled();
}
