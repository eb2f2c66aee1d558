/** KEY-2, KEY-4: rotations, the first grant and replacements of the KEK, while a cluster's nodes crash and lose disks. One file always opens the tenant. */
import { replaceKek, rotateKey } from "#client/admin/key-changes.ts";
import { prepareGrant } from "#client/admin/prepare-grant.ts";
import { withClient } from "#client/assembly/with-client.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { KEK_BYTES, KeyRing, type WrappedKey } from "#client/crypto/key-ring.ts";
import { describeCertificate, issueTenant } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { CommandError } from "#common/process/failure.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import { Application } from "../application.ts";
import { Cluster } from "../cluster/cluster.ts";
import { Mount } from "../mount.ts";
import { unlessRefused } from "../operator.ts";
import { type Plan, select } from "../run.ts";
import { stream } from "../runtime/random.ts";
import { SimProcess, scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { OPERATOR_HOST, type World } from "../world.ts";
import { startSite } from "./steps.ts";

const ROUNDS = 3;
/** After a fault, an owner serves and the replicas have their copies within this time. */
const SETTLE_MS = 15_000;
/** The least and the most time that a fault lasts. The longest outlasts a command's timeout. */
const FAULT_MS = [500, 40_000] as const;
/** A command reaches the owner within this time, which is shorter than the owner's wait for a quorum. */
const COMMAND_MS = 3_000;
const CERTIFICATE_DAYS = 1;
const CHANGES = ["rotation", "grant", "replacement"] as const;
type KeyChange = (typeof CHANGES)[number];

function opens({ kek }: Credentials, keys: readonly WrappedKey[]): boolean {
  try {
    KeyRing.open(kek, keys).wipe();
    return true;
  } catch (error) {
    if (error instanceof IntegrityError) return false;
    throw error;
  }
}

class KeysRun {
  readonly #world: World;
  readonly #cluster: Cluster;
  readonly #random = stream("swarm");
  #file: Credentials;
  /** The new file of an unfinished replacement. */
  #next: Credentials | null = null;
  #isRevoked = false;
  /** The keys at the last check, and the number of commands since then that no node has refused. */
  #keys: WrappedKey[] = [];
  #unrefused = 1;
  #mounts = 0;

  constructor(world: World) {
    this.#world = world;
    this.#cluster = new Cluster(world);
    this.#file = world.credentials();
  }

  async main(plan: Plan): Promise<void> {
    const { history } = this.#world;
    const ownCases = { "no-quorum": () => this.#withoutQuorum(), "lone-owner-lost": () => this.#loseLoneOwner() };
    const common = Object.keys(this.#cluster.faults).map((name) => [name, () => this.#strikeDuringChange(name)] as const);
    const cases = select({ ...ownCases, ...Object.fromEntries(common) }, plan.faults);
    await startSite(this.#world, this.#cluster, 0);
    await this.#useFiles();
    await this.#check();
    for (let round = 0; round < ROUNDS && history.findings.length === 0; round++) {
      const [name, run] = this.#random.pick(plan.faults === null && this.#random.chance(0.3) ? Object.entries(ownCases) : cases);
      history.note("FAULT", name);
      await run();
      await this.#check();
      if (this.#next !== null && history.findings.length === 0) {
        await this.#change("replacement");
        await this.#check();
        if (this.#next !== null) history.find("a repeated replacement does not finish", name);
      }
      if (history.findings.length === 0) await this.#useFiles();
    }
  }

  async #withoutQuorum(): Promise<void> {
    const others = this.#cluster.nodes.filter(({ isServing }) => !isServing);
    for (const node of others) node.kill();
    for (const change of CHANGES) if (this.#random.chance(0.7)) await this.#change(change);
    if (this.#isRevoked) this.#world.history.find("credentials are revoked without a quorum", "only the owner runs");
    await Promise.all(others.map((node) => node.start()));
  }

  /** The owner loses its disk before any replica has heard of the change. */
  async #loseLoneOwner(): Promise<void> {
    const { nodes } = this.#cluster;
    for (const from of nodes) for (const to of nodes) if (from !== to) this.#world.network.block([from.name, to.name], 2 * COMMAND_MS);
    await Promise.all([this.#change(this.#random.pick(CHANGES)), sleep(COMMAND_MS).then(() => this.#strike("disk-loss", true))]);
  }

  /** The fault begins at any moment of the command, or at its commit point, before any node has learnt of that. */
  async #strikeDuringChange(fault: string): Promise<void> {
    const commit = Promise.withResolvers<void>();
    const simulator = scheduler.current;
    this.#cluster.onKeyChange = () => simulator.post(0, commit.resolve);
    const changing = this.#change(this.#random.pick(CHANGES));
    await (this.#random.chance(0.4) ? Promise.race([commit.promise, changing]) : sleep(this.#random.scale(0.5, 500)));
    await Promise.all([changing, this.#strike(fault, false)]);
  }

  #strike(fault: string, strikesOwner: boolean): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    return this.#cluster.faults[fault]({ world, random, mount: world.mounts[0], ms: random.scale(...FAULT_MS), strikesOwner });
  }

  /** Runs a command with the timeouts of the real one. */
  #command<T>(tls: TlsIdentity, work: (node: NodeClient) => Promise<T>): Promise<T> {
    const process = new SimProcess(OPERATOR_HOST);
    return process.run(() => withClient([...this.#world.addresses], tls, work)).finally(() => process.kill());
  }

  async #change(change: KeyChange): Promise<void> {
    const { history } = this.#world;
    const file = this.#file;
    const scope = [{ ns: "default", name: "default", isWritable: true, snapshot: null }];
    history.note(OPERATOR_HOST, `begins a ${change}`);
    this.#unrefused++;
    try {
      if (change === "replacement") await this.#replace();
      else if (change === "rotation") await this.#command(file, (node) => rotateKey(node, file));
      else await this.#command(file, (node) => prepareGrant(node, file, scope));
      history.note(OPERATOR_HOST, `the ${change} is done`);
    } catch (error) {
      const isRefusal = error instanceof NodeError || error instanceof CommandError;
      if (!isRefusal && !(error instanceof TransportError)) throw error;
      // After a timeout the outcome is unknown.
      if (isRefusal) this.#unrefused--;
      history.note(OPERATOR_HOST, `the ${change} fails: ${error.message}`);
    }
  }

  async #replace(): Promise<void> {
    const { pkiDirectory, cluster, tenant, operator } = this.#world.site;
    const old = this.#file;
    const issue = () => scheduler.outside(() => issueTenant(readCluster(pkiDirectory).ca, cluster, tenant, CERTIFICATE_DAYS));
    this.#next ??= { ...old, ...(await issue()), kek: crypto.getRandomValues(new Uint8Array(KEK_BYTES)) };
    const next = this.#next;
    await this.#command(operator, (node) =>
      replaceKek(node, old, next.kek, async () => {
        this.#isRevoked = true;
        await node.call("certificateRevoke", { serials: [describeCertificate(old.cert).serial], force: true, all: false });
      }),
    );
    this.#switchTo(next);
  }

  #switchTo(next: Credentials): void {
    [this.#file, this.#next, this.#isRevoked] = [next, null, false];
  }

  async #check(): Promise<void> {
    const { history, site } = this.#world;
    await sleep(SETTLE_MS);
    const listing = this.#command(site.operator, async (node) => (await node.call("keyList", {})).response.keys);
    const keys = await unlessRefused(this.#world, listing);
    if (keys === null) return history.find("no node serves the tenant", "all nodes run");
    const detail = `epochs ${this.#keys.map(({ epoch }) => epoch)} became ${keys.map(({ epoch }) => epoch)}`;
    if (!Bun.deepEquals(keys.slice(0, this.#keys.length), this.#keys)) history.find("a key is lost", detail);
    if (keys.length > this.#keys.length + this.#unrefused) history.find("a refused key change takes effect", detail);
    if (this.#next !== null && opens(this.#next, keys)) this.#switchTo(this.#next);
    if (!opens(this.#file, keys)) history.find("no file opens the tenant", detail);
    [this.#keys, this.#unrefused] = [keys, 0];
  }

  /** A new mount reads the files of all earlier ones, and writes one under the newest key. */
  async #useFiles(): Promise<void> {
    const number = this.#mounts++;
    const mount = new Mount(this.#world, `m${number}`, { namespace: "default" }, { ...this.#file, kek: new Uint8Array(this.#file.kek) });
    await mount.start();
    const app = new Application(this.#world, mount, `${mount.name}-user`);
    for (let i = 0; i < number; i++)
      if ((await app.readFile(`/default/${i}`)) !== `file ${i}`) this.#world.history.find("a file has changed", `/default/${i}`);
    await app.writeFile(`/default/${number}`, `file ${number}`, { fsync: true });
    await mount.unmount();
  }
}

export function runKeys(world: World, plan: Plan): Promise<void> {
  return new KeysRun(world).main(plan);
}
