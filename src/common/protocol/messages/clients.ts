/** The load that each client causes, and whom it waits for. ../model/client-loads.ts turns the totals into rates. */
import { count, flag, inline, list, nullable, operation, struct, type TypeOf } from "../codec/fields.ts";
import { MEMBERS_MAX } from "../limits.ts";
import { address, inode, namespace, namespaceName, sessionId, shortText } from "./common.ts";
import { clientInfo, hostName } from "./session.ts";

/** A page of this many clients takes the node's thread for about 2 ms. */
export const CLIENTS_PAGE_MAX = 128;
/** A session's load is itemized for the namespaces that it has used last. A grant cannot name more. */
export const ITEMIZED_NAMESPACES_MAX = 64;
/** The awaited locks that are listed for one session. The ranks of a job tend to wait for the same few. */
export const LISTED_WAITS_MAX = 16;
/** A longer report is split, so that the owner serves other requests in between. */
export const REPORTED_SESSIONS_MAX = 512;

/** The bytes are file content, in chunks and in region records, as it is encrypted. */
const traffic = { requests: count, receivedBytes: count, sentBytes: count };

const holder = struct({ session: sessionId, host: hostName, label: shortText });
/** The client for which another one waits. */
export type Holder = TypeOf<typeof holder>;

const clientLoad = struct({
  info: inline(clientInfo),
  /** The label of the client's grant, or empty. */
  label: shortText,
  /** The time that the owner's thread has spent on the client. */
  threadUs: count,
  /** The time since the client last read or changed anything. */
  idleMs: count,
  /** `namespace` is the current name. */
  parts: list(struct({ namespace: shortText, ...traffic, threadUs: count }), ITEMIZED_NAMESPACES_MAX),
  lockWaits: list(struct({ namespace: shortText, ino: inode, holder }), LISTED_WAITS_MAX),
});
/** A session with its totals since the node first saw it. */
export type ClientLoad = TypeOf<typeof clientLoad>;

const carried = struct({
  tenant: namespaceName,
  /** The session that the client has named in hello. It is charged only if it has the same tenant and grant. */
  session: sessionId,
  /** The serial number of the session's grant, or null for the tenant's own credentials. */
  grantSerial: nullable(shortText),
  ...traffic,
});
/** The requests that a process has served for a session which it does not have. */
export type CarriedTraffic = TypeOf<typeof carried>;

/** `holder` is null for a grant. `ino` is 0 if a recall is not of one inode, and for a grant too. */
const blockers = list(struct({ ns: namespace, ino: count, holder: nullable(holder) }), LISTED_WAITS_MAX);

export const CLIENT_OPS = {
  /** The locks that this session waits for, and the recalls that other sessions are slow to acknowledge in these namespaces. */
  waitCauses: operation(76, { namespaces: list(namespace, ITEMIZED_NAMESPACES_MAX) }, { locks: blockers, recalls: blockers }),
  /** Makes all chunk servers report their traffic now. `nodes` are the other live nodes. A node that asks reaches only the asked node's servers. */
  trafficGather: operation(73, {}, { nodes: list(address, MEMBERS_MAX) }),
  /** Another node reports the traffic of sessions to their owner. */
  trafficReport: operation(74, { sessions: list(carried, REPORTED_SESSIONS_MAX) }, {}),
  /**
   * The tenant's mounts and staging daemons. `after` is 0 or the previous page's `next`, which is 0 on the last page. `all` selects every
   * tenant, and requires the CA's holder. With it, a `node` that is not empty makes the node relay the request to that address.
   */
  clientPage: operation(75, { all: flag, node: address, after: count }, { clients: list(clientLoad, CLIENTS_PAGE_MAX), next: count }),
};
