/** Three real cluster members without storage, on the model of etcd and bun:test's fake timers. */
import { jest } from "bun:test";
import { join } from "node:path";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { RevokedList } from "#common/pki/revoked.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { type ClusterHost, ClusterMember } from "#node/cluster/cluster-member.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { migrateCluster } from "#node/migrations/cluster.ts";
import { modelUrl, useModel } from "../simulator/cluster/etcd/in-process.ts";
import { EtcdModel } from "../simulator/cluster/etcd/model.ts";
import type { EtcdVersion } from "../simulator/cluster/etcd/versions.ts";
import { tempDirectory } from "../support/resources.ts";

export const NODES = ["a", "b", "c"] as const;
export const ETCD_MEMBERS = [0, 1, 2] as const;
export const TENANT = "acme";
const PREFIX = "kiseki/test/";
/** Of the virtual clock. Every message takes one step. */
const STEP_MS = 10;
const TIMEOUT_MS = 60_000;

const nothing = async (): Promise<void> => undefined;
const idleHost: ClusterHost = {
  hasMounts: () => false,
  haveMountsFollowed: () => true,
  areMountsReturning: () => false,
  startOwning: nothing,
  handOver: nothing,
  follow: nothing,
  forgetSession: nothing,
  forget: nothing,
  adopt: nothing,
  copy: async () => 0,
  announceMembers: () => undefined,
  hold: () => () => undefined,
  shred: () => undefined,
};

export class Members implements AsyncDisposable {
  readonly model: EtcdModel;
  readonly network: ReturnType<typeof useModel>;
  /** Warnings and errors of all nodes. */
  readonly complaints: string[] = [];
  /** By node: its host fails the next takeovers. */
  readonly failingHosts = new Set<string>();
  /** The nodes that the tenant's mounts cannot reach, or null if it has no mounts. */
  unreachable: Set<string> | null = null;
  readonly #members = new Map<string, ClusterMember>();
  readonly #databases: NodeDatabase[] = [];

  constructor(version: EtcdVersion) {
    jest.useFakeTimers();
    this.model = new EtcdModel(version, { members: ETCD_MEMBERS.length });
    this.network = useModel(this.model);
  }

  /** Starts the nodes, and waits until one serves the tenant. @returns that node */
  async start(login?: ClusterFile["etcd"]["login"]): Promise<string> {
    for (const node of NODES) {
      const file: ClusterFile = {
        version: 1,
        cluster: "test",
        instance: "00".repeat(INSTANCE_ID_BYTES),
        etcd: { endpoints: ETCD_MEMBERS.map((member) => modelUrl(node, member)), login },
        chunks: "/unused",
        replicas: NODES.length,
        leaseSeconds: 2,
        ca: { cert: "", key: "" },
      };
      const directory = tempDirectory("member-");
      const database = new NodeDatabase(join(directory, "node.db"), false);
      const complain = (_: object, message: string): void => void this.complaints.push(message);
      const startOwning = async (): Promise<void> => {
        if (this.failingHosts.has(node)) throw new Error("the disk fails");
      };
      const logger = { info: () => undefined, warn: complain, error: complain };
      const grants = { revoked: new RevokedList(directory, true), records: new GrantRecords(directory) };
      const isReached = (): boolean => this.unreachable?.has(node) === false;
      const host = { ...idleHost, startOwning, hasMounts: isReached, haveMountsFollowed: isReached };
      const member = new ClusterMember({ file, node, directory, logger, ...grants, migrate: migrateCluster }, database, host);
      this.#databases.push(database);
      this.#members.set(node, member);
      await this.#complete(member.start({ ca: "", cert: "", key: "" }, `${node}:1`, () => []));
    }
    await this.write(`tenant/${TENANT}`);
    return await this.untilServed();
  }

  /** As a command would. `value` null deletes the key. */
  async write(key: string, value: string | null = ""): Promise<void> {
    const full = PREFIX + key;
    this.model.apply([value === null ? { remove: { key: full, end: "" } } : { put: { key: full, value: Buffer.from(value), lease: 0n } }]);
    await this.pass(STEP_MS);
  }

  text(key: string): string | null {
    const [found] = this.model.store.range({ key: PREFIX + key, end: "" });
    return found === undefined ? null : Buffer.from(found.value).toString();
  }

  member(node: string): ClusterMember {
    return this.#members.get(node) as ClusterMember;
  }

  get serving(): string[] {
    return [...this.#members].filter(([, member]) => member.routing.serves(TENANT)).map(([node]) => node);
  }

  /** Lets virtual time pass. @throws Error as soon as two nodes serve the tenant, or one serves it without its key */
  async pass(ms: number): Promise<void> {
    for (let passed = 0; passed < ms; passed += STEP_MS) {
      jest.advanceTimersByTime(STEP_MS);
      await new Promise((resolve) => setImmediate(resolve));
      const owner = this.text(`owner/${TENANT}`) ?? "nobody";
      if (this.serving.some((node) => node !== owner)) throw new Error(`${this.serving.join(" and ")} serving, but etcd names ${owner}`);
    }
  }

  async until(holds: () => boolean): Promise<void> {
    for (let passed = 0; !holds(); passed += STEP_MS) {
      if (passed > TIMEOUT_MS) throw new Error(`not within ${TIMEOUT_MS} ms of virtual time: ${holds}`);
      await this.pass(STEP_MS);
    }
  }

  /** @returns the node that serves the tenant, which is not `except` */
  async untilServed(except?: string): Promise<string> {
    await this.until(() => this.serving.some((node) => node !== except));
    return this.serving[0] as string;
  }

  async #complete(work: Promise<unknown>): Promise<void> {
    await this.until(() => Bun.peek.status(work) !== "pending");
    await work;
  }

  /** Ends all faults. */
  heal(): void {
    this.failingHosts.clear();
    for (const member of ETCD_MEMBERS) this.model.setState(member, "up");
    for (const node of NODES) for (const path of Object.values(this.network.route(node))) path.release();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      this.heal();
      await this.#complete(Promise.all([...this.#members.values()].map((member) => member.stop())));
    } finally {
      for (const database of this.#databases) database.close();
      this.network[Symbol.dispose]();
      jest.clearAllTimers();
      jest.useRealTimers();
    }
  }
}
