/** Namespace names. The node stores the table of renames, and only a holder of the tenant's keys can change it. */

import { fetchKeys } from "#client/assembly/keys/fetch-keys.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { requireSealed, sealNames } from "#client/crypto/renamed-namespaces.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";

/** Other clients may rename concurrently. */
const TRIES_MAX = 20;
/** Random bytes in the internal name of a namespace whose name another one had before. */
const FIRST_NAME_BYTES = 12;

type Listed = ResponseOf<"namespaceList">;

/** @throws IntegrityError: the node has altered the names; TransportError, NodeError */
export async function listVerified(client: NodeClient, kek: Uint8Array): Promise<Listed> {
  const { response } = await client.call("namespaceList", {});
  if (response.renamed === null) return response;
  using keys = KeyRing.open(kek, await fetchKeys(client, kek));
  requireSealed(keys, response.renamed);
  return response;
}

function isExists(error: unknown): error is NodeError {
  return error instanceof NodeError && error.code === "exists";
}

/** The current names of all namespaces, sorted. A grant has its own, under the names that it was issued with. @throws as listVerified */
export async function namesOf(client: NodeClient, { kek, grant }: Credentials): Promise<string[]> {
  if (grant !== undefined) {
    const { names } = (await client.call("namespaceList", {})).response;
    return grant.namespaces.flatMap(({ ns, name }) => (names.includes(ns) ? [name] : [])).sort();
  }
  const { names, renamed } = await listVerified(client, kek);
  return names.map((ns) => calledNow(renamed, ns)).sort();
}

/** @throws CommandError if `newName` is taken; NodeError "not_found" */
export async function renameNamed(client: NodeClient, kek: Uint8Array, name: string, newName: string): Promise<void> {
  await giveName(client, kek, newName, ({ names, renamed }) => {
    const ns = names.find((one) => calledNow(renamed, one) === name);
    if (ns === undefined) throw new NodeError("not_found", `no namespace ${name}`);
    return ns;
  });
}

/** `choose` returns the original name of the namespace to rename. It is called again after a concurrent rename. */
async function giveName(client: NodeClient, kek: Uint8Array, name: string, choose: (listed: Listed) => string): Promise<void> {
  using keys = KeyRing.open(kek, await fetchKeys(client, kek));
  for (let tries = 1; ; tries++) {
    const listed = await listVerified(client, kek);
    const { names, renamed } = listed;
    const ns = choose(listed);
    if (names.some((one) => one !== ns && calledNow(renamed, one) === name))
      throw new CommandError(ExitStatus.failure, `namespace ${name} exists`);
    const { retired } = (await client.call("namespaceRetired", {})).response;
    // A deleted namespace keeps its name while it can be restored.
    const [live, restorable] = [new Set(names), new Set(retired.map((one) => one.name))];
    const others = (renamed?.names ?? []).filter((one) => one.ns !== ns && (live.has(one.ns) || restorable.has(one.name)));
    const given = ns === name ? others : [...others, { ns, name }];
    try {
      await client.call("namespaceRename", { renamed: sealNames(keys, (renamed?.version ?? 0) + 1, given) });
      return;
    } catch (error) {
      if (!isExists(error) || tries === TRIES_MAX) throw error;
    }
  }
}

/** The original name, which requests use; null: there is no such namespace. @throws as listVerified */
export async function originalNameOf(client: NodeClient, kek: Uint8Array, name: string): Promise<string | null> {
  const { names, renamed } = await listVerified(client, kek);
  return names.find((ns) => calledNow(renamed, ns) === name) ?? null;
}

/** Returns the original name. @throws CommandError, NodeError "exists" */
export async function createNamed(client: NodeClient, kek: Uint8Array, name: string): Promise<string> {
  const { names, renamed } = await listVerified(client, kek);
  if (names.some((ns) => calledNow(renamed, ns) === name)) throw new CommandError(ExitStatus.failure, `namespace ${name} exists`);
  const { retired } = (await client.call("namespaceRetired", {})).response;
  const wasAnothers = renamed?.names.some(({ ns }) => ns === name) === true || retired.some((one) => one.name === name);
  if (!wasAnothers) {
    await client.call("namespaceCreate", { name });
    return name;
  }
  // Reusing the internal name would reuse the keys of a namespace that was renamed or can still be restored.
  const ns = `ns-${crypto.getRandomValues(new Uint8Array(FIRST_NAME_BYTES)).toHex()}`;
  await client.call("namespaceCreate", { name: ns });
  try {
    await giveName(client, kek, name, () => ns);
    return ns;
  } catch (error) {
    // If the rename succeeded and only its response was lost, no namespace has this name, so nothing is deleted.
    await client.call("namespaceDelete", { name: ns, force: false }).catch(() => undefined);
    throw error;
  }
}
