/** Executes a mount's commands in this process, on a namespace or snapshot that it has opened itself. */
import type { z } from "zod";
import type { CommandProgress } from "#client/control/user-commands.ts";
import type { ReportProgress } from "#client/daemon/status/command-jobs.ts";
import { compactFile, physicalSizes } from "#client/daemon/status/space-commands.ts";
import { executeTrash } from "#client/daemon/status/trash-commands.ts";
import type { FindWritable } from "#client/daemon/status/writable-entries.ts";
import { UserView } from "#client/fs/names/user-view.ts";
import type { Caller } from "#client/fs/posix/vfs.ts";
import { formatLocation, type Location } from "#client/sync/location.ts";
import type { OpenNamespaces } from "#client/sync/open-locations.ts";
import { nameOf, textOf } from "#client/sync/tree.ts";
import type { Channel, Subject, TreeCommand } from "./place.ts";

/** No read-only mount lies between this process and the namespace. */
const ALL_WRITABLE: FindWritable = async (directories) => directories;

function ownCaller(): Caller {
  const [uid, gid] = [process.geteuid?.() ?? 0, process.getegid?.() ?? 0];
  const groups = new Set([gid, ...(process.getgroups?.() ?? [])]);
  return { uid, gid, pid: process.pid, umask: 0, isInGroup: (group) => groups.has(group), onInterrupt: () => {} };
}

export class LocationChannel implements Channel {
  readonly #namespaces: OpenNamespaces;
  readonly #root: Location;
  /** The path prefix, without a final slash. */
  readonly #prefix: string;

  constructor(namespaces: OpenNamespaces, { namespace, snapshot }: Location) {
    this.#namespaces = namespaces;
    this.#root = { namespace, snapshot, path: [] };
    this.#prefix = formatLocation(this.#root).slice(0, -1);
  }

  relative({ path }: Subject): string {
    return nameOf(path.slice(this.#prefix.length).replace(/\/$/, ""));
  }

  absolute(path: string): string {
    return this.#prefix + textOf(path);
  }

  /** @throws CommandError, ControlError, FsError */
  async send<S extends z.ZodType>(command: TreeCommand, schema: S, onProgress?: (progress: CommandProgress) => void): Promise<z.output<S>> {
    return schema.parse(await this.#execute(command, async (done, total) => onProgress?.({ done, total })));
  }

  /** The credentials reach every file, as for kiseki cat. Only the trash goes by the user, who must not empty that of others by accident. */
  async #execute(command: TreeCommand, onProgress: ReportProgress): Promise<unknown> {
    const { ino } = await this.#namespaces.resolve(this.#root);
    const { volume, number } = this.#namespaces.opened.filesystem.locate(ino);
    const caller = command.command.startsWith("trash-") ? ownCaller() : { ...ownCaller(), uid: 0 };
    const view = new UserView(volume.namespace, await volume.namespace.getDirectory(number), caller, { uid: null, gid: null });
    if (command.command === "physical-sizes") return await physicalSizes(view, command.paths);
    if (command.command === "compact") return await compactFile(view, volume, command.path, onProgress, ALL_WRITABLE);
    return await executeTrash(view, volume, command, onProgress, ALL_WRITABLE);
  }

  /** The namespaces belong to the caller. */
  [Symbol.dispose](): void {}
}
