/** How commands show a kept pool. The path of its dataset is encrypted, so they name its snapshot. */
import type { KeptEntry } from "#client/cache/kept/kept-directory.ts";
import { printable } from "#common/process/printable.ts";
import { counted, humanBytes } from "./quantities.ts";

/** The fields of a mount's pool come first, because `kiseki stage --status --json` lists both. */
export function keptPoolJson({ id, path, state, head, record, bytes, users, lastUseMs }: KeptEntry): object {
  return {
    pool: id,
    kind: "kept",
    tenant: head?.tenant ?? "",
    mountpoint: null,
    ...(record !== null && { snapshot: record.snapshot.name }),
    ...(head !== null && { namespaces: [head.namespace] }),
    datasets: [],
    path,
    state,
    files: record?.content?.files ?? null,
    bytes,
    users,
    lastUse: new Date(lastUseMs).toISOString(),
  };
}

/** "tenant acme, snapshot v1 of default" */
export function keptOriginText({ head, record }: KeptEntry): string {
  if (head === null) return "of unknown origin";
  return printable(`tenant ${head.tenant}, ${record === null ? "a snapshot" : `snapshot ${record.snapshot.name}`} of ${head.namespace}`);
}

/** "21 files, 2.4 MiB, in use by process 17" */
export function keptUseText({ record, bytes, users, lastUseMs }: KeptEntry): string {
  const files = record?.content === undefined ? [] : [counted(record.content.files, "file")];
  const lastUse = `last used ${new Date(lastUseMs).toISOString().replace(/\.\d+/, "")}`;
  return printable([...files, humanBytes(bytes), users.length === 0 ? lastUse : `in use by ${users.join(", ")}`].join(", "));
}
