/** Lists the calls that have waited for long, for `kiseki status` and `kiseki profile`. */
import type { OpenedFilesystem } from "#client/assembly/filesystem/open-filesystem.ts";
import type { BlockedCall, BlockedCalls } from "#client/control/blocked-calls.ts";
import type { MayList } from "#client/fs/names/paths-of.ts";
import { hasAccess } from "#client/fs/posix/access.ts";
import { UNKNOWN_ID } from "#client/fs/posix/vfs.ts";
import type { PendingCall, RequestWatch } from "#client/fuse/loop/request-watch.ts";
import { knownId } from "#client/fuse/wire/requests.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { threadStatus } from "#common/process/system/thread-status.ts";
import { pathText } from "#common/protocol/codec/path-text.ts";
import { KIB } from "#common/protocol/limits.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import { locate, pathsIn } from "./mount-paths.ts";
import { obstacleOf } from "./obstacles.ts";
import { commandOf, processOf } from "./profiler.ts";

const BLOCKED_AFTER_MS = 1_000;
/** A request that blocks a call can have started well after that call. */
const REQUEST_LATE_MS = BLOCKED_AFTER_MS / 4;
/** A node that takes longer to say whom the calls wait for is itself the cause. The longest profile has less than 2 s to spare. */
const NODE_TIMEOUT_MS = 1_500;
/** A longer list would not be read. */
const CALLS_MAX = 50;
/** The mount's report is also an extended attribute, of at most 64 KiB. */
const LIST_MAX_BYTES = 48 * KIB;
const READ_AND_SEARCH = 0o5;

type Causes = ResponseOf<"waitCauses">;
const NO_CAUSES: Causes = { locks: [], recalls: [] };

export interface BlockedMount extends Pick<OpenedFilesystem, "client" | "filesystem" | "locks"> {
  readonly watch: RequestWatch;
}

/**
 * Lists the calls that have waited for long. `uid`: a user who sees only their own calls, and no holder. null: the mount's user or root.
 */
export async function blockedCalls(mount: BlockedMount, uid: number | null): Promise<BlockedCalls> {
  const all = longCalls(mount.watch, uid);
  const calls = all.slice(0, CALLS_MAX);
  const [first] = calls;
  if (first === undefined) return { waitingCalls: [], omittedCalls: 0 };
  const inos = calls.map(({ ino }) => ino);
  const paths = await pathsIn(mount, inos, uid === null ? undefined : listableBy(uid, first.pid));
  const causes = await askNode(mount, inos);
  const waitingCalls = calls
    .filter(({ unique }) => mount.watch.pending.has(unique))
    .map((call): BlockedCall => {
      const pid = processOf(call.pid);
      return {
        pid,
        command: commandOf(pid),
        operation: call.operation.name,
        ino: mount.filesystem.shownIno(call.ino),
        path: pathOf(call, paths.get(call.ino)),
        seconds: Math.round(performance.now() - call.atMs) / 1_000,
        ...explain(mount, call, causes),
        ...(uid !== null && { holder: null, holderPid: null }),
      };
    });
  let omittedCalls = all.length - calls.length;
  for (; Buffer.byteLength(JSON.stringify(waitingCalls)) > LIST_MAX_BYTES; omittedCalls++) waitingCalls.pop();
  return { waitingCalls, omittedCalls };
}

/**
 * The calls that have waited for long, the oldest first. The kernel splits a large read or write into several requests, of which this
 * returns one.
 */
function longCalls({ pending }: RequestWatch, uid: number | null): PendingCall[] {
  const beforeMs = performance.now() - BLOCKED_AFTER_MS;
  const isVisible = ({ origin, pid }: PendingCall): boolean =>
    uid === null || (uid !== UNKNOWN_ID && origin !== null && knownId(origin.uid, pid, "Uid") === uid);
  const calls = [...pending.values()].filter((call) => call.atMs < beforeMs && isVisible(call)).sort((a, b) => a.atMs - b.atMs);
  const distinct = Map.groupBy(calls, ({ pid, ino, operation, origin }) => `${pid} ${ino} ${operation.name} ${origin?.names}`);
  return [...distinct.values()].flatMap((parts) => parts.slice(0, 1));
}

/** A user's open file may have another link, or may have been moved, in a directory whose names that user must not learn. */
function listableBy(uid: number, thread: number): MayList {
  const groups = threadStatus(thread)?.("Groups") ?? [];
  const caller = { uid, gid: knownId(UNKNOWN_ID, thread, "Gid"), isInGroup: (gid: number) => groups.includes(String(gid)) };
  return (directory) => hasAccess(caller, directory, READ_AND_SEARCH);
}

function pathOf({ origin }: PendingCall, ofInode: string | undefined): string | null {
  const [name = ""] = origin?.names.split("\0") ?? [];
  if (ofInode === undefined || name === "") return ofInode ?? null;
  return `${ofInode.replace(/\/$/, "")}/${pathText(Buffer.from(name, "latin1"))}`;
}

/** Asks the node whom the calls wait for. Returns null if it does not respond. */
async function askNode({ client: { node, lifecycle }, filesystem }: BlockedMount, inos: readonly number[]): Promise<Causes | null> {
  if (lifecycle.wait.isSilent) return null;
  const namespaces = [...new Set(inos.flatMap((ino) => locate(filesystem, ino)?.volume.name ?? []))];
  const asked = node.call("waitCauses", { namespaces }).then(
    ({ response }) => response,
    // A node that refuses the request still responds.
    () => NO_CAUSES,
  );
  return await withTimeout(asked, NODE_TIMEOUT_MS, () => null);
}

function explain(
  { client, filesystem, locks }: BlockedMount,
  call: PendingCall,
  causes: Causes | null,
): Pick<BlockedCall, "waitsFor" | "holder" | "holderPid"> {
  const at = locate(filesystem, call.ino);
  const isOfFile = ({ ns, ino }: Causes["locks"][number]): boolean => ns === at?.volume.name && ino === at.number;
  const recall = causes?.recalls.find(isOfFile) ?? causes?.recalls.find(({ ns }) => ns === at?.volume.name);
  const holderPid = locks.localHolderFor(call.unique);
  const waitsFor = obstacleOf({
    operation: call.operation.name,
    inodeWaits: at?.volume.namespace.waits.kindsOf(call.ino) ?? new Set(),
    hasLocalHolder: holderPid !== null,
    isNodeSilent: causes === null,
    lateRequests: client.node.lateOperations(REQUEST_LATE_MS),
    hasLateRecall: recall !== undefined,
    isTransferring: client.transfer.isBusy,
  });
  const blocker = waitsFor === "recall" ? recall : waitsFor === "lock" && holderPid === null ? causes?.locks.find(isOfFile) : undefined;
  const holder = blocker?.holder ?? null;
  return { waitsFor, holder: holder && { ...holder, session: holder.session.toHex() }, holderPid };
}
