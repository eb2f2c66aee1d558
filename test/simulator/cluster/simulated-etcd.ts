/** The model of etcd as a process of the simulator, which every EtcdClient reaches over the simulated network. */
import { etcdNetwork } from "#node/cluster/etcd/network.ts";
import { type Network, Pipe } from "../network.ts";
import { SimProcess, scheduler } from "../runtime/scheduler.ts";
import { ModelChannel } from "./etcd/channel.ts";
import { memberOf, modelUrl } from "./etcd/in-process.ts";
import { EtcdModel, type MemberState } from "./etcd/model.ts";
import type { EtcdVersion } from "./etcd/versions.ts";

export const ETCD_HOST = "etcd";
/** The sender of watch responses, so that a fault can delay them alone. */
export const WATCH_HOST = "etcd-watch";
export const MEMBERS = [0, 1, 2];

export class SimulatedEtcd {
  readonly endpoints = MEMBERS.map((member) => modelUrl(ETCD_HOST, member));
  readonly model: EtcdModel;
  /** Called just before a host's transaction puts a key. */
  onPut: (host: string, key: string) => void = () => {};
  /** The sender of the request that is being served. */
  #sender: string | null = null;
  /** The requests of each host whose requests are delayed. */
  readonly #delayed = new Map<string, (() => void)[]>();
  readonly #process = new SimProcess(ETCD_HOST);
  /** The faults of each member that are not over. The newest decides its state. */
  readonly #faults = MEMBERS.map((): { state: MemberState }[] => []);

  constructor(network: Network, version: EtcdVersion) {
    this.model = new EtcdModel(version, { members: MEMBERS.length });
    etcdNetwork.connect = (url) => {
      const client = scheduler.current;
      const requests = new Pipe(network, client.host, this.#process);
      return new ModelChannel(this.model, memberOf(url), {
        requests: { send: (serve) => requests.send(() => this.#arrive(client.host, serve)) },
        responses: new Pipe(network, ETCD_HOST, client),
        events: new Pipe(network, WATCH_HOST, client),
      });
    };
    etcdNetwork.readMetrics = async (url) => this.model.metrics(memberOf(url));
    const { store } = this.model;
    const apply = store.apply.bind(store);
    store.apply = (operations) => {
      for (const operation of operations) if ("put" in operation && this.#sender !== null) this.onPut(this.#sender, operation.put.key);
      apply(operations);
    };
  }

  #arrive(host: string, serve: () => void): void {
    if (this.#delayed.get(host)?.push(serve)) return;
    this.#sender = host;
    serve();
    this.#sender = null;
  }

  /** A host's requests arrive, in their order, when `during` resolves. */
  async delayRequests(host: string, during: () => Promise<void>): Promise<void> {
    if (this.#delayed.has(host)) return;
    const requests: (() => void)[] = [];
    this.#delayed.set(host, requests);
    await during();
    await this.#process.run(() => {
      this.#delayed.delete(host);
      for (const serve of requests) this.#arrive(host, serve);
    });
  }

  /** Puts the members into a state until `during` resolves. */
  async fail(members: readonly number[], state: MemberState, during: () => Promise<void>): Promise<void> {
    const fault = { state };
    const update = (): void => {
      for (const member of members) this.model.setState(member, this.#faults[member].at(-1)?.state ?? "up");
    };
    for (const member of members) this.#faults[member].push(fault);
    await this.#process.run(update);
    await during();
    for (const member of members) this.#faults[member] = this.#faults[member].filter((other) => other !== fault);
    await this.#process.run(update);
  }

  text(key: string): string | null {
    const [found] = this.model.store.range({ key, end: "" });
    return found === undefined ? null : Buffer.from(found.value).toString();
  }

  put(key: string): Promise<void> {
    return this.#process.run(() => this.model.apply([{ put: { key, value: new Uint8Array(0), lease: 0n } }]));
  }
}
