/** The log lines whose verdict does not depend on whether the test has injected a fault. */

/** A busy machine can stall a node beyond the 2 s of its lease. The failover that follows is then like an injected fault. */
export const LOST_LEASE = "the etcd lease was not renewed in time";

/** These report only that something took long or is scarce, which a busy machine can cause in any test. */
const OF_SLOW_MACHINE = [
  "a call has been waiting for long",
  "log lines were dropped while the log did not respond",
  "the storage node is slow to respond",
  "no node serves the tenant yet",
  "while it is slow",
  "reading from the storage node until it responds",
  "its chunks are read from the store",
  "it was silent until its leases expired",
  "the node waits for etcd before it starts serving",
  "etcdserver: request timed out",
  "etcdserver: leader changed",
  LOST_LEASE,
  "no fabric has opened within",
  "the metadata disk is nearly full",
];
/** The cause of any line about a request that a slow peer has let expire. */
const TIMEOUT = /(did not respond( to hello)?|no response) within \d+ m?s/;
/** A timeout is no excuse for these: an application has seen an error, or the timeout may have ended a deadlock. */
const DESPITE_TIMEOUT = ["operation failed", "cut off a client"];

/** No outage, kill or bad disk explains these, and a fallback hides most of them from applications. A test must declare them by name. */
const OF_DEFECT = [
  "a reader thread has failed",
  "cannot start a reader thread",
  "cannot start the reader threads",
  "a chunk worker failed",
  "the notifier has failed",
  "the kernel rejected a reply",
  "unexpected failure of an operation",
  "closing a connection after an internal error",
];

const hasAny = (line: string, texts: readonly string[]): boolean => texts.some((text) => line.includes(text));

export function isOfSlowMachine(line: string): boolean {
  return hasAny(line, OF_SLOW_MACHINE) || (TIMEOUT.test(line) && !hasAny(line, DESPITE_TIMEOUT));
}

export function isDefect(line: string): boolean {
  return hasAny(line, OF_DEFECT);
}
