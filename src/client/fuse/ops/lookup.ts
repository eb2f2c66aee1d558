/** LOOKUP. It is the most frequent request, so a name in the mount's cache takes no promise. */
import { type Attr, type Name, UNSEEN_PID } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import { GONE } from "../invalidate/name-expiries.ts";
import { BODY } from "../wire/requests.ts";
import { giveName, type NamedAttr } from "./directory-changes.ts";
import { afterMove } from "./moved-directories.ts";
import type { OperationContext, Requester } from "./operation-context.ts";
import { type Placeholder, placeholderFor } from "./rename-race.ts";

export interface LookedUp extends NamedAttr {
  readonly placeholder: Placeholder | null;
}

export function lookup(context: OperationContext): MaybePromise<LookedUp> {
  const { vfs, request, names } = context;
  const { ino: directory, pid } = request;
  const name = request.lastName(BODY);
  const atMs = requestNowMs();
  // The kernel drops a negative dentry before it looks its name up again.
  if (names.expiries.of(directory)?.names.get(name) === null) names.retarget(directory, name, GONE);
  const attr = vfs.lookup(directory, name, pid);
  if (attr instanceof Promise) return attr.then((fetched) => found(context, pid, atMs, directory, name, fetched));
  return found(context, pid, atMs, directory, name, attr);
}

function found(
  context: OperationContext,
  pid: number,
  askedAtMs: number,
  directory: number,
  name: Name,
  attr: Attr | null,
): MaybePromise<LookedUp> {
  if (attr === null) return { directory, name, attr, placeholder: null };
  context.lookahead?.found(directory);
  const racing = placeholderFor(context, pid, askedAtMs, directory, name, attr);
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
  const caching = placeholder === null && giveName(context, req.pid, entry);
  if (req.pid === UNSEEN_PID && attr !== null && caching === false) context.names.unseenLookups.note(attr.ino, entry, placeholder !== null);
  if (placeholder === null || attr === null) return context.replies.entry(req, attr, caching);
  context.names.lastEntries.note(req.pid, entry.directory, entry.name, attr.ino, "placeholder");
  return context.replies.placeholder(req, attr, placeholder === "silent");
}
