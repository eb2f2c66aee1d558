/** A session's leases on byte ranges. */

import { Serial } from "#common/async/serial.ts";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { APPENDED_RECORD_MAX_BYTES, LEASE_MS, TAG_BYTES } from "#common/protocol/limits.ts";
import type { FileRecords, KnownRegion, RequestOf } from "#common/protocol/messages.ts";
import { RANGE_END } from "#common/protocol/model/byte-ranges.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { DONE, then } from "#node/replies.ts";
import type { ConnectionState } from "../connection-state.ts";

type RangeOp = "rangeLease" | "rangeFlush" | "rangeGlimpse" | "rangeClaim" | "rangeRelease";

export function rangeHandlers(connection: ConnectionState): Pick<HandlerTable, RangeOp> {
  // A recall names only the last grant, so the client must get the grants in their order.
  const responses = new Serial();
  return {
    rangeLease: async (request) => {
      // Readers may still use leases of the node's previous run.
      if (request.isWrite) await connection.tenant.grace;
      const session = sessionOf(connection);
      const { ns, ino, isWrite, fetch } = request;
      const namespace = connection.tenant.namespace(ns);
      const { ranges } = namespace.leases;
      if (isWrite) connection.tenant.noteRangeWanted(namespace, session, ino);
      // The node's next run must wait for this session's declaration.
      if (isWrite) connection.services.sessions.uses(session, ns, true);
      const granted = await ranges.lease(session, request, mayLease(session, ns));
      return await responses.run(async () => {
        if (fetch === undefined || (!granted.isWhole && granted.granted.length === 0)) return { response: granted };
        // A reader takes the end from a writer that is about to extend the file again.
        const expectsWrite = isWrite || request.range.end === RANGE_END;
        return { response: { ...granted, file: await readFile(connection, ns, ino, fetch.known, expectsWrite) } };
      });
    },
    rangeGlimpse: async ({ ns, ino }) => {
      const { ranges } = connection.tenant.namespace(ns).leases;
      return { response: await ranges.glimpse(connection.session, ino, () => readFile(connection, ns, ino, null)) };
    },
    rangeFlush: async ({ ns, ino, range }) => {
      await connection.tenant.namespace(ns).leases.ranges.flush(connection.session, ino, range);
      return DONE;
    },
    rangeClaim: (request) => ({ response: { lost: claim(connection, request) } }),
    rangeRelease: ({ ns, ino, keepsReadable }) => {
      connection.tenant.find(ns)?.leases.ranges.release(sessionOf(connection), ino, keepsReadable);
      return DONE;
    },
  };
}

function mayLease({ grant }: Session, ns: string): boolean {
  return grant === null || grant.writes(ns) || grant.recalls.mayLease;
}

/** Other sessions' exclusive leases must have been recalled since the request arrived. */
async function readFile(
  { tenant, session }: ConnectionState,
  ns: string,
  ino: number,
  known: KnownRegion | null,
  expectsWrite = false,
): Promise<FileRecords> {
  const { shard, leases } = tenant.namespace(ns);
  // The next writer would have to recall a new lease as well.
  const lease = (): boolean => (expectsWrite ? leases.holds(session, ino) : mayLease(session, ns)) && leases.grant(session, ino);
  const inode = await then(shard.inode(ino, 0), (found) => ({ ...found, leased: lease() }));
  // After the attributes: a client detects any record that is newer than they are, but not every older one.
  const [record] = (known && (await shard.get([regionKey(ino, known.region)], APPENDED_RECORD_MAX_BYTES))) ?? [];
  if (known === null || record === undefined) return { inode, region: null };
  const { bytes, tag } = known;
  const isKnown = tag.length === TAG_BYTES && record !== null && Buffer.compare(record.value.subarray(bytes - TAG_BYTES, bytes), tag) === 0;
  if (!isKnown) return { inode, region: { record, omittedBytes: 0 } };
  return { inode, region: { record: { ...record, value: record.value.subarray(bytes) }, omittedBytes: bytes } };
}

/** Ranges belong to one connection, so a late request of an earlier one must not change them. @throws NodeError */
function sessionOf({ session, frames }: ConnectionState): Session {
  if (session.meta !== frames) throw new NodeError("session_lost", "the session has a new connection");
  return session;
}

function claim(connection: ConnectionState, { kind, files }: RequestOf<"rangeClaim">): number[] {
  const { tenant, services } = connection;
  const session = sessionOf(connection);
  const isDoubted = kind === "declare" && session.mayHaveLostRanges;
  const claims = files.map(({ ns, ino, ranges }) => {
    const leases = connection.greeted?.access?.mayWrite(ns) === false ? undefined : tenant.find(ns)?.leases;
    if (leases !== undefined) services.sessions.uses(session, ns, true);
    return { leases, ino, ranges, isUnbroken: !isDoubted || leases?.hasUnbroken(session, ino, ranges) === true };
  });
  if (kind === "declare") for (const { leases } of tenant.visitedBy(session)) leases.ranges.releaseAll(session);
  const lost = claims.flatMap(({ leases, ino, ranges, isUnbroken }, index) =>
    isUnbroken && leases?.ranges.claim(session, ino, ranges) === true ? [] : [index],
  );
  if (kind !== "add") session.declaredRanges(lost.length === 0);
  if (kind === "declare") joinMounts(connection, session);
  return lost;
}

function joinMounts(connection: ConnectionState, { about }: Session): void {
  const { frames, tenant, isClosed } = connection;
  if (frames === null || isClosed || about.kind !== "mount") return;
  const tell = (isAlone: boolean): void => {
    if (frames.protocol > 13) frames.call("company", { isAlone }, LEASE_MS).catch(discard);
  };
  connection.leaveMounts ??= tenant.loneMounts.join({ namespaces: about.namespaces, tell });
}
