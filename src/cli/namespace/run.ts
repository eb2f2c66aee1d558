/** Implements `kiseki namespace`. */

import { namesOf, renameNamed } from "#client/admin/namespace-table.ts";
import { ALL_NAMESPACES } from "#common/config/mount-config.ts";
import { DAY_MS, parseDuration, parseSeconds } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { NAMESPACE_NAME_PATTERN } from "#common/protocol/limits.ts";
import type { ClientInfo } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { describeMounts, mountsAt } from "../shared/connect/node-mounts.ts";
import { withCredentials, withNode, withNodeAndKek } from "../shared/connect/with-node.ts";
import { confirmName } from "../shared/output/confirm-name.ts";
import type { ChangeNamespaceOptions, DeleteNamespaceOptions, ListNamespacesOptions } from "./options.ts";

const KEEP_MAX_DAYS = 3_650;

function checkName(name: string): void {
  if (!NAMESPACE_NAME_PATTERN.test(name)) {
    throw usageError(`${name}: not a namespace name; use 1 to 64 of a-z, 0-9, ".", "_", "-", beginning and ending with a letter or digit`);
  }
}

export function checkNewName(name: string): void {
  checkName(name);
  if (name === ALL_NAMESPACES) throw usageError(`${name}: reserved, it selects all namespaces of a tenant; choose another name`);
}

/** Prints `result` with --json, and `text` otherwise. */
export function report({ json }: ChangeNamespaceOptions, result: object, text: string): void {
  process.stdout.write(json === true ? `${JSON.stringify(result)}\n` : text);
}

export async function renameNamespaceCommand(name: string, newName: string, options: ChangeNamespaceOptions): Promise<void> {
  checkName(name);
  checkNewName(newName);
  if (newName === name) throw usageError(`${name}: the namespace already has this name`);
  await withNodeAndKek(options, (client, { kek }) => renameNamed(client, kek, name, newName));
  report(
    options,
    { name: newName, formerName: name },
    `kiseki: namespace ${name} was renamed to ${newName}; running mounts are not affected. Update the name in /etc/fstab, systemd units and job scripts\n`,
  );
}

export async function listNamespacesCommand(options: ListNamespacesOptions): Promise<void> {
  const found = await withCredentials(options, async (client, credentials): Promise<{ name: string; deletedUntil?: string }[]> => {
    if (options.deleted !== true) return (await namesOf(client, credentials)).map((name) => ({ name }));
    const { retired } = (await client.call("namespaceRetired", {})).response;
    return retired.map(({ name, untilSec }) => ({ name, deletedUntil: timeOf(untilSec) }));
  });
  for (const namespace of found) {
    const { name, deletedUntil } = namespace;
    process.stdout.write(
      `${options.json === true ? JSON.stringify(namespace) : deletedUntil === undefined ? name : `${name}\tuntil ${deletedUntil}`}\n`,
    );
  }
}

function timeOf(seconds: number): string {
  return new Date(seconds * 1_000).toISOString().replace(".000", "");
}

/** @throws CommandError */
function keepSecondsOf(text: string): number {
  const ms = parseDuration(text, null);
  if (ms === null && parseSeconds(text) !== null) {
    const examples = Number(text) <= KEEP_MAX_DAYS ? `${text}d or ${text}h` : "12h or 30d";
    throw usageError(`--keep ${text}: the number needs a unit, such as ${examples}; nothing was deleted`);
  }
  if (ms === null || ms > KEEP_MAX_DAYS * DAY_MS) {
    throw usageError(`--keep ${text}: expected a time of at most ${KEEP_MAX_DAYS} days, such as 12h or 30d`);
  }
  return Math.ceil(ms / 1_000);
}

/** A mount that names no namespace shows all that exist. */
async function mountsOf(client: NodeClient, name: string): Promise<ClientInfo[]> {
  const { names, renamed } = (await client.call("namespaceList", {})).response;
  if (!names.some((ns) => calledNow(renamed, ns) === name)) return [];
  return (await mountsAt(client)).filter(({ namespaces }) => namespaces.length === 0 || namespaces.includes(name));
}

async function deleteIfEmpty(client: NodeClient, name: string): Promise<boolean> {
  try {
    await client.call("namespaceDelete", { name, force: false });
    return true;
  } catch (error) {
    // A corrupt namespace may have files.
    if (error instanceof NodeError && (error.code === "not_empty" || error.code === "damaged")) return false;
    throw error;
  }
}

export async function deleteNamespaceCommand(name: string, options: DeleteNamespaceOptions): Promise<void> {
  checkName(name);
  const keepSeconds = keepSecondsOf(options.keep);
  await withNode(options, async (client) => {
    const mounts = await mountsOf(client, name);
    // A mounted namespace may be about to get its first file.
    if (mounts.length === 0 && (await deleteIfEmpty(client, name))) {
      report(options, { name, deletedUntil: null }, `kiseki: namespace ${name} was empty, and is deleted\n`);
      return;
    }
    if (options.force !== true) {
      const inUse = mounts.length === 0 ? null : `is in use by ${describeMounts(mounts)}`;
      confirmName(name, {
        warning: `This deletes namespace ${name} and all its files and snapshots.${inUse === null ? "" : ` It ${inUse}.`}\nType its name: `,
        noTerminal: `namespace ${name} ${inUse ?? "is not empty or has snapshots"}, and there is no terminal to ask on: use --force`,
        refusal: "the name does not match: nothing was deleted",
      });
    }
    if (keepSeconds === 0) {
      await client.call("namespaceDelete", { name, force: true });
      report(options, { name, deletedUntil: null }, `kiseki: namespace ${name} is deleted permanently\n`);
      return;
    }
    await client.call("namespaceRetire", { name, keepSeconds });
    const until = timeOf(Math.ceil(Date.now() / 1_000) + keepSeconds);
    report(
      options,
      { name, deletedUntil: until },
      `kiseki: namespace ${name} is deleted; until ${until} you can restore it with: kiseki namespace undelete ${name}\n`,
    );
  });
}

export async function undeleteNamespaceCommand(name: string, options: ChangeNamespaceOptions): Promise<void> {
  checkName(name);
  try {
    await withNode(options, (client) => client.call("namespaceRevive", { name }));
  } catch (error) {
    if (!(error instanceof NodeError && error.code === "not_found")) throw error;
    throw new CommandError(ExitStatus.failure, `${error.message}; see: kiseki namespace list --deleted`, { cause: error });
  }
  report(options, { name }, `kiseki: restored namespace ${name}; mount it with --namespace ${name}\n`);
}
