/** Implements `kiseki cluster status`, `drain` and `remove`. They talk to etcd, and need only the cluster file. */

import { maxOf } from "#common/arrays.ts";
import { pollUntil } from "#common/async/poll.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { endOfPrefix } from "#node/cluster/etcd/messages.ts";
import { below, Key } from "#node/cluster/layout/key-layout.ts";
import { tenantsDependingOn } from "#node/cluster/state/holdings.ts";
import { moveOf, unreachedNodes } from "#node/cluster/state/homes.ts";
import { type KnownKeys, readKeys, readTexts } from "#node/cluster/state/read-keys.ts";
import { oldEtcdNotice, separateEtcdsProblem } from "#node/cluster/status/etcd-setup.ts";
import { etcdState, nodeState, reportCluster, serversState, storeState } from "#node/cluster/status/report.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { columns } from "../shared/output/columns.ts";
import type { ClusterOptions, ClusterRemoveOptions, ClusterStatusOptions } from "./options.ts";
import { withEtcd } from "./with-etcd.ts";

/** A drain fails after this long without progress. */
const DRAIN_TIMEOUT_MS = 30_000;
const DRAIN_POLL_MS = 50;
/** Tenants that an error names. */
const NAMED_MAX = 5;

export async function clusterStatus(options: ClusterStatusOptions): Promise<void> {
  const file = fileOf(options);
  const [report, separate] = await withEtcdErrors(file, () => Promise.all([reportCluster(file), separateEtcdsProblem(file)]));
  if (separate !== null) report.problems.unshift(separate);
  if (options.json === true) process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
  else {
    const say = (rows: string[][]): void => void process.stdout.write(`${columns(rows, () => true).join("\n")}\n`);
    say([
      ["NODE", "ADDRESS", "STATE", "CHUNK STORE", "VERSION", "CHUNK SERVERS"],
      ...report.nodes.map((node) => [node.name, node.address, nodeState(node), storeState(node), node.version, serversState(node)]),
    ]);
    say([
      ["TENANT", "OWNER", "EPOCH", "REPLICAS", "LAG", "HOME"],
      ...report.tenants.map(({ name, owner, home, epoch, replicas }) => [
        name,
        owner ?? "none",
        String(epoch),
        replicas.map(({ node }) => node).join(","),
        replicas.map(({ node, behind, lost }) => `${node}:${Math.max(behind, lost)}`).join(","),
        home ?? "none",
      ]),
    ]);
    say([
      ["ETCD", "STATE", "BYTES", "QUOTA"],
      ...report.etcd.map((member) => [member.endpoint, etcdState(member), String(member.bytes ?? ""), String(member.quotaBytes ?? "")]),
    ]);
    const notice = oldEtcdNotice(report.etcd.map(({ version }) => version));
    if (notice !== null) process.stdout.write(`${notice}\n`);
    if (report.format !== null) {
      const { current, available } = report.format;
      const next = available > current ? `; all nodes support ${available}: run kiseki cluster upgrade` : "";
      process.stdout.write(`cluster format ${current}${next}\n`);
    }
    for (const hint of report.hints) process.stdout.write(`${hint}\n`);
  }
  if (report.problems.length > 0) throw new CommandError(ExitStatus.failure, report.problems.join("; "));
}

/** @throws CommandError */
async function requireMember(etcd: EtcdClient, prefix: string, node: string): Promise<void> {
  if ((await etcd.get(prefix + Key.member(node))) === null)
    throw new CommandError(ExitStatus.failure, `no node ${node} in this cluster; see: kiseki cluster status`);
}

async function isRunning(etcd: EtcdClient, prefix: string, node: string): Promise<boolean> {
  return (await etcd.get(prefix + Key.node(node))) !== null;
}

/** A tenant's next owner ends the drain if the mounts reach no other replica. @throws CommandError */
function requireDrain(state: KnownKeys, node: string, waiting: readonly string[]): void {
  const tenant = waiting.find((name) => unreachedNodes(state, name).length > 0);
  if (state.text(Key.drain(node)) !== null || tenant === undefined) return;
  const unreached = unreachedNodes(state, tenant).join(" or ");
  throw new CommandError(
    ExitStatus.failure,
    `the drain of node ${node} was undone, because no mount of tenant ${tenant} followed to node ${unreached}; check that they can reach that node`,
  );
}

/**
 * Waits while tenants move, their mounts follow, or their next owners fetch copies.
 * @returns how many tenants still have no other owner @throws CommandError, GrpcError
 */
async function untilDrained(etcd: EtcdClient, prefix: string, node: string): Promise<number> {
  let [fewest, newest, stalledMs, polledMs] = [Number.POSITIVE_INFINITY, 0, 0, performance.now()];
  const outcome = async (): Promise<number | null> => {
    const kinds = [Key.tenant, Key.owner, Key.moving, Key.drain, Key.undone, Key.member, Key.copying];
    const { state } = await readKeys(etcd, prefix, kinds);
    const tenants = [...state.below(Key.tenant.below())]
      .map(([tenant]) => tenant)
      .filter((tenant) => (state.text(Key.owner(tenant)) ?? node) === node || moveOf(state, tenant)?.from === node);
    requireDrain(state, node, tenants);
    const waiting = tenants.length;
    // Each replica that the mounts do not reach takes its own time.
    const changed = maxOf([0, ...tenants.map((tenant) => state.modRevision(Key.moving(tenant)))]);
    if (changed > newest) [newest, stalledMs] = [changed, 0];
    // A copy only stops the clock, because it may fail again and again.
    if (state.below(Key.copying.below()).every(([, copy]) => copy === "")) stalledMs += performance.now() - polledMs;
    polledMs = performance.now();
    if (waiting < fewest) [fewest, stalledMs] = [waiting, 0];
    return waiting === 0 || stalledMs > DRAIN_TIMEOUT_MS ? waiting : null;
  };
  return (await pollUntil(outcome, { everyMs: DRAIN_POLL_MS })) ?? fewest;
}

export async function clusterDrain(node: string, options: ClusterOptions): Promise<void> {
  await withEtcd(options, async (etcd, prefix) => {
    await requireMember(etcd, prefix, node);
    if (!(await isRunning(etcd, prefix, node)))
      throw new CommandError(ExitStatus.failure, `node ${node} is not running, so there is nothing to drain`);
    const draining = await readTexts(etcd, prefix + Key.drain.below());
    const others = (await readTexts(etcd, prefix + Key.node.below())).keys();
    if (!others.some((other) => other !== node && !draining.has(other)))
      throw new CommandError(
        ExitStatus.failure,
        `node ${node} cannot be drained: no other node is available for its tenants; start one first`,
      );
    await etcd.txn([], [{ put: prefix + Key.drain(node), value: "" }]);
    const waiting = await untilDrained(etcd, prefix, node);
    if (waiting > 0)
      throw new CommandError(
        ExitStatus.failure,
        `${waiting} tenants have no new owner yet; leave node ${node} running, and see: kiseki cluster status`,
      );
    process.stdout.write(`kiseki: node ${node} is drained and can be stopped; it rejoins the cluster when it restarts\n`);
  });
}

/** Names the tenants of which the node may have the last copy; null if there is none. @throws GrpcError */
async function lastCopiesOn(etcd: EtcdClient, prefix: string, node: string): Promise<string | null> {
  // base/ before has/: both rise during writes, and the other order would make a complete node look outdated.
  const kinds = [Key.ns, Key.base, Key.keys, Key.has, Key.corrupt, Key.shredded, Key.node];
  const { state } = await readKeys(etcd, prefix, kinds);
  const tenants = tenantsDependingOn(state, node);
  if (tenants.length === 0) return null;
  const more = tenants.length > NAMED_MAX ? ` and ${tenants.length - NAMED_MAX} more` : "";
  return `tenant ${tenants.slice(0, NAMED_MAX).join(", ")}${more}`;
}

export async function clusterRemove(node: string, options: ClusterRemoveOptions): Promise<void> {
  await withEtcd(options, async (etcd, prefix) => {
    await requireMember(etcd, prefix, node);
    const running = new CommandError(ExitStatus.failure, `node ${node} is running; run kiseki cluster drain ${node} and stop it first`);
    if (await isRunning(etcd, prefix, node)) throw running;
    const last = await lastCopiesOn(etcd, prefix, node);
    if (last !== null && options.force !== true)
      throw new CommandError(
        ExitStatus.failure,
        `node ${node} cannot be removed: no running node has a complete copy of ${last}; start node ${node} and wait until kiseki cluster status succeeds, or give --force if its disk is lost`,
      );
    const changes = [
      ...[Key.member, Key.release, Key.drain, Key.folder, Key.problem, Key.room].map((key) => ({ remove: key(node) })),
      ...[Key.has.below(node), Key.corrupt.below(node)].map((start) => ({ remove: start, end: endOfPrefix(start) })),
    ].map((change) => below(prefix, change));
    if (!(await etcd.txn([{ key: prefix + Key.node(node), modRevision: 0 }], changes)).succeeded) throw running;
    const advice = last === null ? "its data directory can be deleted" : `keep its data directory, which may have the last copy of ${last}`;
    process.stdout.write(`kiseki: node ${node} was removed from the cluster; ${advice}\n`);
  });
}
