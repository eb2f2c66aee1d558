/** LOOKUP. It is the most frequent request, so a name in the mount's cache takes no promise. */
import type { Attr, Name } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { BODY } from "../wire/requests.ts";
import { giveName, type NamedAttr } from "./directory-changes.ts";
import { afterMove } from "./moved-directories.ts";
import type { OperationContext, Requester } from "./operation-context.ts";
import { type Placeholder, placeholderFor } from "./rename-race.ts";

export interface LookedUp extends NamedAttr {
  readonly placeholder: Placeholder | null;
}

export function lookup(context: OperationContext): MaybePromise<LookedUp> {
  const { vfs, request } = context;
  const { ino: directory, pid } = request;
  const name = request.lastName(BODY);
  const attr = vfs.lookup(directory, name, pid);
  if (attr instanceof Promise) return attr.then((fetched) => found(context, pid, directory, name, fetched));
  return found(context, pid, directory, name, attr);
}

function found(context: OperationContext, pid: number, directory: number, name: Name, attr: Attr | null): MaybePromise<LookedUp> {
  if (attr === null) return { directory, name, attr, placeholder: null };
  context.lookahead?.found(directory);
  const racing = placeholderFor(context, pid, directory, name, attr);
  if (racing === null && attr.movedFrom == null) return shown(context, directory, name, attr);
  return afterRename(context, pid, { directory, name, attr }, racing);
}

async function afterRename(
  context: OperationContext,
  pid: number,
  { directory, name, attr }: NamedAttr & { readonly attr: Attr },
  racing: Promise<Placeholder | null> | null,
): Promise<LookedUp> {
  const placeholder = (await racing) ?? (await afterMove(context, pid, attr.movedFrom));
  return placeholder === null ? await shown(context, directory, name, attr) : { directory, name, attr, placeholder };
}

function shown({ pages, sizes }: OperationContext, directory: number, name: Name, attr: Attr): MaybePromise<LookedUp> {
  const seen = pages.beforeSize(attr)?.then(() => sizes.lookupReply(attr)) ?? sizes.lookupReply(attr);
  if (seen instanceof Promise) return seen.then((later) => ({ directory, name, attr: later, placeholder: null }));
  return { directory, name, attr: seen, placeholder: null };
}

export function replyLookup(context: OperationContext, req: Requester, entry: LookedUp): number {
  const { attr, placeholder } = entry;
  if (placeholder === null || attr === null) return context.replies.entry(req, attr, giveName(context, req.pid, entry));
  context.names.lastEntries.note(req.pid, entry.directory, entry.name, attr.ino, "placeholder");
  return context.replies.placeholder(req, attr, placeholder === "silent");
}
