/**
 * A mount namespace for one test file. Many tests create namespaces, which copy every mount that they can see. The copy of another file's
 * mount would keep that filesystem alive after its unmount.
 */
import { readFileSync } from "node:fs";
import { REPO } from "./repo.ts";

/** The runtime directory lists root's mounts. A shared one would list those of other files, which this namespace does not have. */
const OWN_RUNTIME_DIRECTORY = "mkdir -p -m 700 /run/kiseki && mount -t tmpfs -o mode=700 none /run/kiseki";

export class MountNamespace {
  /** The start of a command line, which runs the rest in the namespace and in the repository. */
  readonly via: readonly string[];
  /** The process that keeps the namespace after the file's own have exited. It is null if the file shares the runner's namespace. */
  readonly #holder: Bun.Subprocess | null;

  /** Why the file shares the runner's namespace, or null if it has its own. */
  readonly failure: string | null;

  private constructor(holder: Bun.Subprocess | null, failure: string | null = null) {
    this.#holder = holder;
    this.failure = failure;
    this.via = holder === null ? [] : ["nsenter", `--target=${holder.pid}`, "--mount", "--root", "--wd"];
  }

  /** Without the privilege for a new namespace, the result stands for the runner's own. */
  static async create(): Promise<MountNamespace> {
    if (Bun.which("unshare") === null || Bun.which("nsenter") === null) return new MountNamespace(null, "unshare or nsenter is missing");
    // The holder exits with the runner, which closes its input. It is detached so that it outlives a Ctrl-C.
    const holder = Bun.spawn(
      ["unshare", "--mount", "--propagation", "slave", "sh", "-c", `${OWN_RUNTIME_DIRECTORY} && echo && read line`],
      {
        cwd: REPO,
        stdio: ["pipe", "pipe", "pipe"],
        detached: true,
      },
    );
    const { done: hasFailed } = await holder.stdout.getReader().read();
    return hasFailed ? new MountNamespace(null, (await holder.stderr.text()).trim()) : new MountNamespace(holder);
  }

  /** The mountpoints below `directory`, innermost first. */
  mountsBelow(directory: string): string[] {
    const decode = (path: string): string => path.replace(/\\([0-7]{3})/g, (_, octal) => String.fromCharCode(Number.parseInt(octal, 8)));
    return readFileSync(`/proc/${this.#holder?.pid ?? "self"}/mountinfo`, "utf8")
      .split("\n")
      .map((line) => decode(line.split(" ")[4] ?? ""))
      .filter((path) => path.startsWith(`${directory}/`))
      .reverse();
  }

  /** Detaches every mount below `directory`. Returns the mountpoints. */
  unmountBelow(directory: string): string[] {
    const mountpoints = this.mountsBelow(directory);
    for (const path of mountpoints) {
      const command = process.getuid?.() === 0 ? ["umount", "-l", path] : ["fusermount3", "-u", "-z", path];
      Bun.spawnSync([...this.via, ...command], { stdout: "ignore", stderr: "ignore" });
    }
    return mountpoints;
  }

  async end(): Promise<void> {
    this.#holder?.kill("SIGKILL");
    await this.#holder?.exited;
  }
}
