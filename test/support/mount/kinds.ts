// @needs unshare, nsenter, fusermount3
/**
 * The kinds of mount that a job can get. They differ in what the mount can learn about its callers.
 *
 * - `user`: an ordinary user mounts with a grant, as under Slurm. The mount cannot read its callers' kernel stacks.
 * - `root`: root mounts with the tenant's own credentials, and makes the calls.
 * - `sidecar`: root mounts with a grant in a pid namespace of its own, as in a container. The mount sees the pid 0 for the user's calls.
 */
import { chmodSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { Account, type Command, runCommand } from "../account.ts";
import { IS_LONG } from "../long.ts";
import { issueGrantFile } from "../node/grants.ts";
import type { TestNode } from "../node/test-node.ts";
import { KISEKI, onCleanUp, tempDirectory } from "../resources.ts";
import { runOk } from "../run.ts";
import { mountProcesses } from "./mount-processes.ts";
import { TestMount } from "./test-mount.ts";

const ALL_KINDS = ["user", "root", "sidecar"] as const;
export type MountKind = (typeof ALL_KINDS)[number];

function chosenKinds(): readonly MountKind[] {
  const chosen = process.env.KISEKI_TEST_MOUNT_KIND ?? (IS_LONG ? "all" : "user");
  const kinds = ALL_KINDS.filter((kind) => chosen === "all" || chosen === kind);
  if (kinds.length === 0) throw new Error(`KISEKI_TEST_MOUNT_KIND=${chosen}: give ${ALL_KINDS.join(", ")} or all`);
  return kinds;
}

/** The kinds that this run tests. */
export const MOUNT_KINDS = chosenKinds();

export interface JobMount {
  readonly path: string;
  /** The process that serves the mount, by its number in the test's pid namespace. It is undefined between two processes. */
  readonly pid: number | undefined;
  /** Runs a command of kiseki as the mount's owner, in the mount's namespaces. */
  kiseki(...args: string[]): Promise<string>;
}

/** Creates the mounts of one job, in the namespace `default` of tenant t. */
export class JobMounts {
  readonly kind: MountKind;
  readonly account: Account;
  readonly #binary: string;
  readonly #credentials: string;

  private constructor(kind: MountKind, account: Account, binary: string, credentials: string) {
    this.kind = kind;
    this.account = account;
    this.#binary = binary;
    this.#credentials = credentials;
  }

  static async prepare(kind: MountKind, node: TestNode): Promise<JobMounts> {
    const account = new Account(kind === "root" ? "root" : "user");
    const own = await node.credentials("t");
    const credentials = kind === "root" ? own : (await issueGrantFile(node, own)).file;
    if (kind !== "user") return new JobMounts(kind, account, KISEKI, credentials);
    return new JobMounts(kind, account, await account.readable(KISEKI), await account.readable(credentials));
  }

  /** `addr` is that of the node, or of a relay to it. */
  async mount(addr: string, args: readonly string[] = [], env: Record<string, string> = {}): Promise<JobMount> {
    const source = { addr, credentials: async () => this.#credentials };
    if (this.kind === "sidecar") return await this.#mountInSidecar(source, args, env);
    const { via, uid } = this.account;
    const { path } = await TestMount.mount(source, {
      args: [...args],
      env,
      owner: uid,
      via: (command) => [...via, this.#binary, ...command],
    });
    return jobMount(path, () => [...via, this.#binary]);
  }

  async #mountInSidecar(
    source: Parameters<typeof TestMount.mount>[0],
    args: readonly string[],
    env: Record<string, string>,
  ): Promise<JobMount> {
    // The sidecar needs a mount namespace for its own /proc. A shared volume carries its mount to the callers, as in Kubernetes.
    const volume = tempDirectory("volume-");
    chmodSync(volume, 0o755);
    await runOk("mount", ["--bind", "--make-shared", volume, volume]);
    const detach = (): void => void Bun.spawnSync(["umount", "--lazy", volume]);
    onCleanUp({ end: detach, endNow: detach });
    const path = join(volume, "mnt");
    mkdirSync(path);
    const unshare = ["unshare", "--mount", "--propagation=unchanged", "--pid", "--fork", "--kill-child", "--mount-proc"];
    await TestMount.mount(source, { path, env, args: ["-o", "allow_other", ...args], via: (command) => [...unshare, KISEKI, ...command] });
    await runOk("chown", [`${this.account.uid}:${this.account.uid}`, path]);
    return jobMount(path, (pid) => ["nsenter", `--target=${pid}`, "--mount", "--pid", KISEKI]);
  }
}

function jobMount(path: string, kiseki: (pid: number | undefined) => Command): JobMount {
  return {
    path,
    get pid() {
      return mountProcesses(path)[0];
    },
    kiseki(...args) {
      return runCommand([...kiseki(this.pid), ...args]);
    },
  };
}
