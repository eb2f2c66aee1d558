/** The real `kiseki csi node` on directories of its own, and the calls that a kubelet makes. */
import { expect } from "bun:test";
import { chmodSync, existsSync, mkdirSync, mkdtempSync, openSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { readMounts } from "#common/process/system/mountinfo.ts";
import { AccessMode, Node } from "#csi/grpc/csi_pb.ts";
import { until } from "../../support/deadline.ts";
import { cleanEnvironment, KISEKI, onCleanUp, type TestNode, tempDirectory } from "../../support/harness.ts";
import { requireInvariants } from "../../support/invariants.ts";
import { killClient, untilDead } from "../../support/mount/mount-processes.ts";
import { grpcClient } from "../grpc-client.ts";

export interface VolumeOptions {
  readonly attributes?: Record<string, string>;
  readonly mountOptions?: string[];
  readonly mode?: AccessMode;
  /** The file of a grant, as the volume's Secret. */
  readonly grantFile?: string;
  /** Of the PersistentVolume. Default: one for each handle. */
  readonly name?: string;
  /** The kubelet's path to its directory, if that is another than the machine's. */
  readonly kubelet?: string;
}

export interface PodOptions extends VolumeOptions {
  readonly fsGroup?: number | string;
  readonly readOnly?: boolean;
  /** In Kubernetes. Default: ml. */
  readonly namespace?: string;
  /** False: the parent of the pod's directory is not created. */
  readonly hasParent?: boolean;
  readonly signal?: AbortSignal;
}

export class TestMachine {
  readonly directory = tempDirectory("machine-");
  readonly kubelet = join(this.directory, "kubelet");
  readonly cache = join(this.directory, "cache");
  readonly state = mkdtempSync("/dev/shm/kiseki-test-");
  readonly socket = join(this.kubelet, "plugins/kiseki.csi/csi.sock");
  readonly csi = grpcClient(Node, this.socket);
  /** Of `kiseki csi node`. A later option overrides an earlier one. */
  readonly args: string[];
  readonly #plugins: Bun.Subprocess[] = [];

  constructor(node: Pick<TestNode, "addr">, ...args: string[]) {
    chmodSync(this.directory, 0o755);
    mkdirSync(join(this.kubelet, "plugins_registry"), { recursive: true });
    const directories = ["--kubelet-dir", this.kubelet, "--state-dir", this.state, "--cache-dir", this.cache];
    this.args = ["--node-name", "m1", "--data-addr", node.addr, ...directories, "--stop-timeout", "0", ...args];
    onCleanUp({ end: () => this.reboot().then(() => this.#remove()), endNow: () => void this.#killAll() });
  }

  /** Starts a plugin, also while another runs, and waits until it has the socket. `wrapper` must execute its arguments. */
  async startPlugin(wrapper: readonly string[] = [], binary = KISEKI): Promise<Bun.Subprocess> {
    const inode = (): number | undefined => statSync(this.socket, { throwIfNoEntry: false })?.ino;
    const before = inode();
    const plugin = Bun.spawn([...wrapper, binary, "csi", "node", ...this.args], {
      env: cleanEnvironment(),
      stdio: ["ignore", "ignore", openSync(join(this.directory, "log"), "a")],
    });
    this.#plugins.push(plugin);
    await until(() => plugin.exitCode !== null || inode() !== before, "the plugin's socket");
    if (plugin.exitCode !== null) throw new Error(this.log());
    return plugin;
  }

  /** The output of all its plugins. */
  log(): string {
    const path = join(this.directory, "log");
    return existsSync(path) ? readFileSync(path, "utf8") : "";
  }

  mounts(): string[] {
    return readMounts().flatMap(({ mountpoint }) =>
      [this.kubelet, this.state].some((top) => mountpoint.startsWith(top)) ? mountpoint : [],
    );
  }

  /** The files of volumes in the state directory. */
  stateFiles(): string[] {
    return readdirSync(this.state, { recursive: true, encoding: "utf8" }).filter((name) => name !== "locks");
  }

  volume(id: string, options: VolumeOptions = {}): TestVolume {
    return new TestVolume(this, id, options, false);
  }

  inlineVolume(options: VolumeOptions): TestVolume {
    return new TestVolume(this, `csi-${crypto.randomUUID()}`, options, true);
  }

  /** Loses what a reboot loses: the processes, the mounts and the files on tmpfs. */
  async reboot(): Promise<void> {
    await untilDead(this.#killAll());
    mkdirSync(this.state, { mode: 0o700 });
  }

  #killAll(): number[] {
    const plugins = this.#plugins.splice(0);
    for (const plugin of plugins) plugin.kill("SIGKILL");
    const killed = this.mounts().flatMap(killClient);
    for (const path of this.mounts().reverse()) Bun.spawnSync(["umount", "-i", "-l", path], { stdio: ["ignore", "ignore", "ignore"] });
    rmSync(this.state, { recursive: true, force: true });
    return [...killed, ...plugins.map(({ pid }) => pid)];
  }

  #remove(): void {
    rmSync(this.state, { recursive: true });
    requireInvariants(this.log());
  }
}

/** The part of a machine that makes calls. */
type Kubelet = Pick<TestMachine, "kubelet" | "csi">;

export class TestVolume {
  readonly id: string;
  readonly stagingPath: string;
  readonly #machine: Kubelet;
  readonly #options: VolumeOptions;
  readonly #isInline: boolean;
  readonly #name: string;
  readonly #kubelet: string;

  constructor(machine: Kubelet, id: string, options: VolumeOptions, isInline: boolean) {
    this.#machine = machine;
    this.id = id;
    this.#options = options;
    this.#isInline = isInline;
    const hash = Bun.hash(id).toString(16);
    this.#name = options.name ?? hash;
    this.#kubelet = options.kubelet ?? machine.kubelet;
    this.stagingPath = join(this.#kubelet, "plugins/kubernetes.io/csi/kiseki.csi", hash, "globalmount");
  }

  /** The volume's directory for a pod. */
  pathFor(pod: string): string {
    return join(this.#kubelet, "pods", pod, "volumes/kubernetes.io~csi", this.#name, "mount");
  }

  #request(options: PodOptions) {
    const {
      attributes = {},
      mountOptions,
      mode = AccessMode.MULTI_NODE_MULTI_WRITER,
      grantFile,
      fsGroup = "",
    } = { ...this.#options, ...options };
    return {
      volumeId: this.id,
      stagingTargetPath: this.#isInline ? "" : this.stagingPath,
      volumeCapability: { mount: { mountFlags: mountOptions, volumeMountGroup: String(fsGroup) }, accessMode: { mode } },
      secrets: grantFile === undefined ? {} : { "credentials.json": readFileSync(grantFile, "utf8") },
      volumeContext: attributes,
    };
  }

  async stage(options: PodOptions = {}): Promise<this> {
    mkdirSync(this.stagingPath, { recursive: true });
    await this.#machine.csi.nodeStageVolume(this.#request(options), options.signal);
    return this;
  }

  async unstage(): Promise<void> {
    await this.#machine.csi.nodeUnstageVolume({ volumeId: this.id, stagingTargetPath: this.stagingPath });
  }

  /** Returns the pod's directory. */
  async publish(pod: string, options: PodOptions = {}): Promise<string> {
    const targetPath = this.pathFor(pod);
    if (options.hasParent !== false) mkdirSync(join(targetPath, ".."), { recursive: true });
    const request = this.#request(options);
    const info = { "pod.name": pod, "pod.namespace": options.namespace ?? "ml", ephemeral: String(this.#isInline) };
    const added = Object.fromEntries(Object.entries(info).map(([key, value]) => [`csi.storage.k8s.io/${key}`, value]));
    const volumeContext = { ...request.volumeContext, ...added };
    await this.#machine.csi.nodePublishVolume({ ...request, volumeContext, targetPath, readonly: options.readOnly }, options.signal);
    return targetPath;
  }

  async unpublish(pod: string): Promise<void> {
    await this.#machine.csi.nodeUnpublishVolume({ volumeId: this.id, targetPath: this.pathFor(pod) });
  }

  /** Unpublishes it for these pods, and unstages it. */
  async end(...pods: string[]): Promise<void> {
    for (const pod of pods) await this.unpublish(pod);
    if (!this.#isInline) await this.unstage();
  }

  stats(pod: string) {
    return this.#machine.csi.nodeGetVolumeStats({ volumeId: this.id, volumePath: this.pathFor(pod) });
  }
}

/** Matches the StatusError of a call. */
export function status(code: number, message: string | RegExp): object {
  return { code, message: typeof message === "string" ? expect.stringContaining(message) : expect.stringMatching(message) };
}
