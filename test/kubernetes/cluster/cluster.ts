/** A real Kubernetes cluster on this machine: a control plane and workers, with a pod network, Services and their DNS names. Needs root. */
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { createUser, startControlPlane } from "./control-plane.ts";
import { writeWorkloadImage } from "./images.ts";
import { type Bind, Machine, SHARED } from "./machine.ts";
import { connect, startDns, workerAddress } from "./network.ts";
import { installPrograms } from "./programs.ts";
import { startWorker } from "./worker.ts";

const WORKERS = ["node1", "node2"] as const;
export type WorkerName = (typeof WORKERS)[number];
/** The kubelet's --root-dir, and another path to it. On node1 the second is a symbolic link, and on node2 the first. */
export const KUBELET_DIRECTORY = "/var/lib/kubelet";
export const KUBELET_ALIAS = "/srv/kubelet";
/** Where the packages install contrib/. It shows the shared directory's recipes/. */
const RECIPES = "/usr/share/kiseki";

export class Cluster {
  private constructor(
    /** The machines' SHARED directory, on this machine. */
    readonly shared: string,
    readonly control: Machine,
    readonly workers: Readonly<Record<WorkerName, Machine>>,
  ) {}

  /** `directory` gets the machines' disks, with their logs in NAME/var/log. cleanUp() ends the cluster. */
  static async start(directory: string): Promise<Cluster> {
    const shared = join(directory, "shared");
    mkdirSync(join(shared, "recipes"), { recursive: true });
    // Not all of /usr, in which the recipes would have no mountpoint.
    const system = ["bin", "sbin", "lib", "lib64"].map((name) => [`/usr/${name}`, `/usr/${name}`] as const);
    const readOnly = [...system, ...Object.entries(await installPrograms()), [RECIPES, join(shared, "recipes")] as const];
    const binds: Bind[] = [
      ...readOnly.map(([target, source]) => ({ source, target, access: "ro" as const })),
      { source: shared, target: SHARED, access: "rw" },
    ];
    const boot = (name: string): Promise<Machine> => Machine.boot(name, join(directory, name), binds);
    const control = await boot("control");
    const workers = { node1: await boot("node1"), node2: await boot("node2") };
    await connect(control, Object.values(workers));
    await writeWorkloadImage(join(shared, "workload.tar"));
    // Sites move the kubelet's directory to another disk, and distributions such as MicroK8s give it a second name.
    await workers.node1.shell(`mkdir /srv ${KUBELET_DIRECTORY}; ln -s ${KUBELET_DIRECTORY} ${KUBELET_ALIAS}`);
    await workers.node2.shell(`mkdir /srv ${KUBELET_ALIAS}; ln -s ${KUBELET_ALIAS} ${KUBELET_DIRECTORY}`);
    await startControlPlane(control);
    startDns(control);
    await Promise.all(
      WORKERS.map(async (name, index) => {
        const kubeconfig = await createUser(control, name, `/O=system:nodes/CN=system:node:${name}`);
        await startWorker(workers[name], workerAddress(index), kubeconfig, "workload.tar");
      }),
    );
    return new Cluster(shared, control, workers);
  }

  kubectl(...words: string[]): Promise<string> {
    return this.control.ok(["kubectl", ...words]);
  }

  /** Returns their names, such as pod/NAME. */
  async apply(...objects: object[]): Promise<string[]> {
    const stdin = JSON.stringify({ apiVersion: "v1", kind: "List", items: objects });
    return (await this.control.ok(["kubectl", "apply", "--filename=-", "--output=name"], { stdin })).split("\n");
  }
}
