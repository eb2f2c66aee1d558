/** Implements `kiseki cluster status`, `drain` and `remove`. They talk to etcd, and need only the cluster file. */

import { pollUntil } from "#common/async/poll.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { endOfPrefix } from "#node/cluster/etcd/messages.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { etcdState, nodeState, reportCluster, serversState, storeState } from "#node/cluster/status/report.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { columns } from "../shared/output/columns.ts";
import type { ClusterOptions, ClusterStatusOptions } from "./options.ts";
import { withEtcd } from "./with-etcd.ts";

const DRAIN_TIMEOUT_MS = 30_000;
const DRAIN_POLL_MS = 50;

export async function clusterStatus(options: ClusterStatusOptions): Promise<void> {
  const file = fileOf(options);
  const report = await withEtcdErrors(file, () => reportCluster(file));
  if (options.json === true) process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
  else {
    const say = (rows: string[][]): void => void process.stdout.write(`${columns(rows, () => true).join("\n")}\n`);
    say([
      ["NODE", "ADDRESS", "STATE", "CHUNK STORE", "VERSION", "CHUNK SERVERS"],
      ...report.nodes.map((node) => [node.name, node.address, nodeState(node), storeState(node), node.version, serversState(node)]),
    ]);
    say([
      ["TENANT", "OWNER", "EPOCH", "REPLICAS", "LAG"],
      ...report.tenants.map(({ name, owner, epoch, replicas }) => [
        name,
        owner ?? "none",
        String(epoch),
        replicas.map(({ node }) => node).join(","),
        replicas.map(({ node, behind, lost }) => `${node}:${Math.max(behind, lost)}`).join(","),
      ]),
    ]);
    say([
      ["ETCD", "STATE", "BYTES", "QUOTA"],
      ...report.etcd.map((member) => [member.endpoint, etcdState(member), String(member.bytes ?? ""), String(member.quotaBytes ?? "")]),
    ]);
    if (report.format !== null) {
      const { current, available } = report.format;
      const next = available > current ? `; all nodes support ${available}: run kiseki cluster upgrade` : "";
      process.stdout.write(`cluster format ${current}${next}\n`);
    }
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

export async function clusterDrain(node: string, options: ClusterOptions): Promise<void> {
  await withEtcd(options, async (etcd, prefix) => {
    await requireMember(etcd, prefix, node);
    if (!(await isRunning(etcd, prefix, node)))
      throw new CommandError(ExitStatus.failure, `node ${node} is not running, so there is nothing to drain`);
    const draining = new Set(
      (await etcd.list(prefix + Key.drain.below())).values.map(({ key }) => key.slice((prefix + Key.drain.below()).length)),
    );
    const others = (await etcd.list(prefix + Key.node.below())).values.map(({ key }) => key.slice((prefix + Key.node.below()).length));
    if (!others.some((other) => other !== node && !draining.has(other)))
      throw new CommandError(
        ExitStatus.failure,
        `node ${node} cannot be drained: no other node is available for its tenants; start one first`,
      );
    await etcd.txn([], [{ put: prefix + Key.drain(node), value: "" }]);
    let waiting = 0;
    const isDrained = async (): Promise<boolean> => {
      const owned = (await etcd.list(prefix + Key.owner.below())).values.filter(({ value }) => Buffer.from(value).toString() === node);
      const tenants = (await etcd.list(prefix + Key.tenant.below())).values.length;
      const served = (await etcd.list(prefix + Key.owner.below())).values.length;
      waiting = tenants - served + owned.length;
      return owned.length === 0 && served === tenants;
    };
    if (!(await pollUntil(isDrained, { everyMs: DRAIN_POLL_MS, timeoutMs: DRAIN_TIMEOUT_MS })))
      throw new CommandError(ExitStatus.failure, `${waiting} tenants have no new owner yet; see: kiseki cluster status`);
    process.stdout.write(`kiseki: node ${node} is drained and can be stopped; it rejoins the cluster when it restarts\n`);
  });
}

export async function clusterRemove(node: string, options: ClusterOptions): Promise<void> {
  await withEtcd(options, async (etcd, prefix) => {
    await requireMember(etcd, prefix, node);
    if (await isRunning(etcd, prefix, node))
      throw new CommandError(ExitStatus.failure, `node ${node} is running; run kiseki cluster drain ${node} and stop it first`);
    const has = prefix + Key.has.below(node);
    await etcd.txn(
      [],
      [
        { remove: prefix + Key.member(node) },
        { remove: prefix + Key.release(node) },
        { remove: prefix + Key.drain(node) },
        { remove: prefix + Key.folder(node) },
        { remove: has, end: endOfPrefix(has) },
      ],
    );
    process.stdout.write(`kiseki: node ${node} was removed from the cluster; its data directory can be deleted\n`);
  });
}
