/**
 * A machine with containers, for the tests of survival. The machine is a pid and mount namespace with its own /run. A plugin's container is a
 * further mount namespace, as with hostPID and bidirectional propagation; the holder's also has its own pids, and no capability.
 */
import { expect } from "bun:test";
import { closeSync, copyFileSync, existsSync, mkdirSync, openSync, readdirSync, readFileSync, readlinkSync, rmSync } from "node:fs";
import { join } from "node:path";
import { AccessMode, Node } from "#csi/grpc/csi_pb.ts";
import { Registration } from "#csi/grpc/registration_pb.ts";
import { newGrant } from "../grants/renewal-site.ts";
import { until } from "../support/deadline.ts";
import {
  cleanEnvironment,
  FORGET_MOUNTS,
  KISEKI,
  onCleanUp,
  runOk,
  type TestMount,
  type TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";
import { grpcClient } from "./grpc-client.ts";

const CAPABILITY = { mount: {}, accessMode: { mode: AccessMode.MULTI_NODE_MULTI_WRITER } };
const UNPRIVILEGED = ["--pid", "--fork", "--mount-proc", "setpriv", "--bounding-set=-all", "--inh-caps=-all"];

function orNull<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}

const firstChildOf = (pid: number): number => Number.parseInt(readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8"), 10);
const commandOf = (pid: number): string => orNull(() => readFileSync(`/proc/${pid}/cmdline`, "utf8").replaceAll("\0", " ")) ?? "";

export class Container {
  readonly #launcher: Bun.Subprocess<"pipe", "pipe">;
  readonly #output: string;
  #namespace: string | null = null;
  /** Resolves with the exit status of the main process, once all others are dead too. */
  ended: Promise<number> = Promise.resolve(0);

  constructor(machine: number, command: readonly string[], wrapper: readonly string[]) {
    this.#output = join(tempDirectory("container-"), "output");
    const output = openSync(this.#output, "a");
    const enter = ["nsenter", "--target", String(machine), "--mount", "--pid", "unshare", "--mount", "--propagation", "unchanged"];
    // The command starts once its namespace is known.
    const script = 'echo; read -r _; exec "$@" < /dev/null >&2';
    this.#launcher = Bun.spawn([...enter, ...wrapper, "sh", "-c", script, "sh", ...command], {
      env: cleanEnvironment(),
      stdio: ["pipe", "pipe", output],
    });
    closeSync(output);
  }

  async start(): Promise<this> {
    await this.#launcher.stdout.getReader().read();
    const path = `/proc/${firstChildOf(this.#launcher.pid)}/ns/mnt`;
    // While it is open, no other namespace can get its number.
    const pinned = openSync(path, "r");
    this.#namespace = readlinkSync(path);
    await this.#launcher.stdin.end();
    // As a container runtime does.
    this.ended = this.#launcher.exited.then(async (status) => {
      await until(() => this.#signal(this.pids(), "SIGKILL") === 0, "the container's processes to die");
      this.#namespace = null;
      closeSync(pinned);
      return status;
    });
    return this;
  }

  /** Of the processes whose command line contains `word`. */
  pids(word = ""): number[] {
    if (this.#namespace === null) return [];
    const all = readdirSync("/proc").map(Number).filter(Number.isInteger);
    return all.filter((pid) => orNull(() => readlinkSync(`/proc/${pid}/ns/mnt`)) === this.#namespace && commandOf(pid).includes(word));
  }

  #signal(pids: readonly number[], signal: NodeJS.Signals): number {
    for (const pid of pids) orNull(() => process.kill(pid, signal));
    return pids.length;
  }

  /** The kiseki process that the container was started for. */
  get pid(): number {
    const pid = firstChildOf(this.#launcher.pid);
    return commandOf(pid).startsWith("unshare") ? firstChildOf(pid) : pid;
  }

  get isRunning(): boolean {
    return this.#namespace !== null;
  }

  output(): string {
    return readFileSync(this.#output, "utf8");
  }

  untilLogged(text: string): Promise<void> {
    return until(() => this.output().includes(text), `"${text}"`).catch((error) => {
      error.message += ` in:\n${this.output()}`;
      throw error;
    });
  }

  stop(): Promise<number> {
    process.kill(this.pid, "SIGTERM");
    return this.ended;
  }

  async kill(): Promise<void> {
    this.#signal(this.pids(), "SIGKILL");
    await this.ended;
  }
}

export class Machine {
  readonly #node: TestNode;
  readonly #dataAddress: string;
  readonly #directory = tempDirectory("machine-");
  readonly kubelet = join(this.#directory, "kubelet");
  readonly holderSocket = "/run/kiseki/holder.sock";
  readonly cacheDirectory = join(this.#directory, "cache");
  readonly csi = grpcClient(Node, join(this.kubelet, "plugins/kiseki.csi/csi.sock"));
  readonly registration = grpcClient(Registration, join(this.kubelet, "plugins_registry/kiseki.csi-reg.sock"));
  #pid = 0;
  #plugins = 0;

  private constructor(node: TestNode, dataAddress: string) {
    this.#node = node;
    this.#dataAddress = dataAddress;
  }

  /** Its plugins reach the node at `dataAddress`. */
  static async start(node: TestNode, dataAddress = node.addr): Promise<Machine> {
    const machine = new Machine(node, dataAddress);
    mkdirSync(machine.kubelet);
    const script = `${FORGET_MOUNTS}; mount -t tmpfs -o mode=755 none /run; mount --bind "$1" "$1"; mount --make-shared "$1"
      echo; while :; do sleep 1000 & wait; done`;
    const unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    const init = Bun.spawn([...unshare, "bash", "-c", script, "bash", machine.kubelet], { stdio: ["ignore", "pipe", "ignore"] });
    await init.stdout.getReader().read();
    machine.#pid = firstChildOf(init.pid);
    const endNow = (): void => void orNull(() => init.exitCode ?? init.signalCode ?? process.kill(machine.#pid, "SIGKILL"));
    const end = async (): Promise<void> => {
      endNow();
      await init.exited;
    };
    onCleanUp({ end, endNow });
    return machine;
  }

  /** How the test's processes reach a path of the machine. */
  outside(path: string): string {
    return `/proc/${this.#pid}/root${path}`;
  }

  run(...command: string[]): Promise<string> {
    return runOk("nsenter", ["--target", String(this.#pid), "--mount", "--pid", ...command]);
  }

  container(command: readonly string[], wrapper: readonly string[] = []): Promise<Container> {
    return new Container(this.#pid, command, wrapper).start();
  }

  async holder(): Promise<Container> {
    const holder = await this.container([KISEKI, "csi", "holder", this.holderSocket], UNPRIVILEGED);
    await holder.untilLogged("the holder is ready");
    return holder;
  }

  /** Starts a plugin, and registers it as the kubelet would. */
  async startPlugin(options: readonly string[] = [], binary = KISEKI): Promise<Container & { readyFile: string }> {
    const readyFile = join(this.#directory, `ready-${this.#plugins++}`);
    const places = ["--kubelet-dir", this.kubelet, "--cache-dir", this.cacheDirectory, "--holder", this.holderSocket];
    const command = [binary, "csi", "node", "--node-name", "m", "--data-addr", this.#dataAddress, ...places, "--ready-file", readyFile];
    const plugin = await this.container([...command, ...options]);
    await until(async () => {
      await this.registration.notifyRegistrationStatus({ pluginRegistered: true }).catch(() => undefined);
      if (!plugin.isRunning) throw new Error(`the plugin has exited:\n${plugin.output()}`);
      return plugin.output().includes("registered with the kubelet");
    }, "the plugin's registration");
    return Object.assign(plugin, { readyFile });
  }

  async plugin(options: readonly string[] = [], binary = KISEKI): Promise<Container> {
    const plugin = await this.startPlugin(options, binary);
    await plugin.untilLogged("the plugin is ready");
    expect(existsSync(plugin.readyFile)).toBe(true);
    return plugin;
  }

  /** As plugin(), from a copy of the binary, which vanishes with its container like an image. */
  async pluginOfOtherImage(options: readonly string[] = []): Promise<Container> {
    const binary = join(tempDirectory("image-"), "kiseki");
    copyFileSync(KISEKI, binary);
    const plugin = await this.plugin(options, binary);
    plugin.ended = plugin.ended.finally(() => rmSync(binary, { force: true }));
    return plugin;
  }

  /** Stages the namespace `default` under this name. Returns the staging path. */
  async stage(name: string): Promise<string> {
    const stagingTargetPath = join(this.kubelet, "plugins/kubernetes.io/csi/kiseki.csi", name, "globalmount");
    mkdirSync(stagingTargetPath, { recursive: true });
    const secrets = { "credentials.json": readFileSync(await newGrant(this.#node), "utf8") };
    await this.csi.nodeStageVolume({ volumeId: `default#${name}`, stagingTargetPath, volumeCapability: CAPABILITY, secrets });
    return stagingTargetPath;
  }

  async unstage(name: string, stagingTargetPath: string): Promise<void> {
    await this.csi.nodeUnstageVolume({ volumeId: `default#${name}`, stagingTargetPath });
  }
}

/** The number of FUSE devices and journals that a process has open. */
export function heldBy(container: Container): number {
  const directory = `/proc/${container.pid}/fd`;
  return readdirSync(directory).filter((fd) => /\/fuse$|kiseki-mount/.test(orNull(() => readlinkSync(join(directory, fd))) ?? "")).length;
}

/** An application that holds a lock, has a deleted file open, and has written data that it has not flushed. */
export class Application {
  readonly #owner = new Locker();
  readonly #rival = new Locker();
  #step = 0;

  static async start(directory: string, name: string, other: TestMount): Promise<Application> {
    const application = new Application();
    const opened = [`open f ${directory}/${name} O_RDWR`, "flock f ex", "fsync f", `open gone ${directory}/${name}-gone O_RDWR`];
    expect(await application.#owner.all(...opened, "write gone deleted", "fsync gone")).toEqual(["ok", "ok", "ok", "ok", "7", "ok"]);
    await runOk("rm", [`${directory}/${name}-gone`]);
    expect(await application.#rival.do(`open f ${other.path}/${name} O_RDWR`)).toBe("ok");
    await application.#write();
    return application;
  }

  get #text(): string {
    return `step-${this.#step}`;
  }

  async #write(): Promise<void> {
    this.#step++;
    expect(await this.#owner.do(`write f ${this.#text}`)).toBe(String(this.#text.length));
  }

  /** Waits for the mount, checks everything, and writes again. */
  async expectIntact(): Promise<void> {
    expect(await this.#owner.all("fsync gone", "read f", "read gone")).toEqual(["ok", this.#text, "deleted"]);
    expect(await this.#rival.do("flock f ex")).toBe("EAGAIN");
    await this.#write();
  }

  /** Its last write reaches the other mount, with the lock. */
  async finish(): Promise<void> {
    expect(await this.#owner.all("close gone", "close f")).toEqual(["ok", "ok"]);
    await this.expectStored();
  }

  async expectStored(): Promise<void> {
    expect(await this.#rival.all("flock f ex wait", "read f", "close f")).toEqual(["ok", this.#text, "ok"]);
    await Promise.all([this.#owner.end(), this.#rival.end()]);
  }
}
