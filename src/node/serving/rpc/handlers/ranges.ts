/** A session's leases on byte ranges. */
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import { DONE } from "#node/replies.ts";
import type { ConnectionState } from "../connection-state.ts";

type RangeOp = "rangeLease" | "rangeFlush" | "rangeClaim" | "rangeRelease";

export function rangeHandlers(connection: ConnectionState): Pick<HandlerTable, RangeOp> {
  return {
    rangeLease: async (request) => {
      // Readers may still use leases of the node's previous run.
      if (request.isWrite) await connection.tenant.grace;
      const session = sessionOf(connection);
      const { ns, isWrite } = request;
      const { ranges } = connection.tenant.namespace(ns).leases;
      // The node's next run must wait for this session's declaration.
      if (isWrite) connection.services.sessions.uses(session, ns, true);
      const { grant } = session;
      return { response: await ranges.lease(session, request, grant === null || grant.writes(ns) || grant.recalls.mayLease) };
    },
    rangeFlush: async ({ ns, ino, range }) => {
      await connection.tenant.namespace(ns).leases.ranges.flush(connection.session, ino, range);
      return DONE;
    },
    rangeClaim: (request) => ({ response: { lost: claim(connection, request) } }),
    rangeRelease: ({ ns, ino }) => {
      connection.tenant.find(ns)?.leases.ranges.release(sessionOf(connection), ino);
      return DONE;
    },
  };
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
    return { leases, ino, ranges, isKept: !isDoubted || leases?.hasKept(session, ino, ranges) === true };
  });
  if (kind === "declare") for (const { leases } of tenant.namespaces()) leases.ranges.releaseAll(session);
  const lost = claims.flatMap(({ leases, ino, ranges, isKept }, index) =>
    isKept && leases?.ranges.claim(session, ino, ranges) === true ? [] : [index],
  );
  if (kind !== "add") session.declaredRanges(lost.length === 0);
  return lost;
}
