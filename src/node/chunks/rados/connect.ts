/** Connects to Ceph with cephx and msgr2's secure mode, whatever ceph.conf says, unless the operator has opted out. */
import { constants } from "node:os";
import { z } from "zod";
import { RadosCluster, RadosError } from "#ffi/librados/librados.ts";
import type { RadosPlace } from "./messages.ts";

const SECURE = { auth_client_required: "cephx", ms_client_mode: "secure", ms_mon_client_mode: "secure" };
/** The library would print its own lines between those of the node's log. */
const QUIET = { log_to_stderr: "false", err_to_stderr: "false" };
const REQUIRED = "Ceph must offer cephx and msgr2's secure mode, unless --insecure-store is given";
/** librados reports a missing keyring, a wrong key and a mode that is not offered by the same few codes. */
const { EACCES, ENOENT, ENOTSUP, EPERM } = constants.errno;
const REFUSALS: readonly number[] = [EACCES, ENOENT, ENOTSUP, EPERM];

const addresses = z.object({ addrvec: z.array(z.object({ type: z.string() })) });
const monitorMap = z.object({ mons: z.array(z.object({ name: z.string(), public_addrs: addresses })) });
const osdMap = z.object({ osds: z.array(z.object({ osd: z.number(), up: z.number(), public_addrs: addresses })) });

/** librados uses a daemon's first address. If that is msgr1, it ignores the modes and sends in the clear; no option forbids that. */
function requireMsgr2(cluster: RadosCluster): void {
  const dump = (prefix: string): unknown => JSON.parse(cluster.monCommand({ prefix, format: "json" }));
  const { mons } = monitorMap.parse(dump("mon dump"));
  const osds = osdMap.parse(dump("osd dump")).osds.filter(({ up }) => up === 1);
  const legacy = [...mons, ...osds].find((daemon) => daemon.public_addrs.addrvec[0]?.type !== "v2");
  if (legacy === undefined) return;
  throw new Error(`${"osd" in legacy ? `osd.${legacy.osd}` : `mon.${legacy.name}`} uses msgr1, which is not encrypted; ${REQUIRED}`);
}

/** Blocks this thread. `options`: more of Ceph's configuration. @throws Error, one line */
export function connect({ user, conf, insecure }: RadosPlace, options: Readonly<Record<string, string>>): RadosCluster {
  if (insecure === true) return new RadosCluster(user, conf, { ...options, ...QUIET });
  let cluster: RadosCluster | undefined;
  try {
    cluster = new RadosCluster(user, conf, { ...options, ...QUIET, ...SECURE });
    requireMsgr2(cluster);
    return cluster;
  } catch (error) {
    cluster?.close();
    if (!(error instanceof RadosError && error.message.startsWith("rados_connect") && REFUSALS.includes(error.errno))) throw error;
    throw new Error(`${error.message}; check the keyring of ${user}; ${REQUIRED}`, { cause: error });
  }
}
