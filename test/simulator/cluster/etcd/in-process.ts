/** For tests: makes every EtcdClient of this process reach a model instead of the network. */
import { etcdNetwork } from "#node/cluster/etcd/network.ts";
import { ModelChannel, type Route } from "./channel.ts";
import type { EtcdModel } from "./model.ts";

/** The URL by which a client reaches a member. The host names the client, so that each has a route of its own. */
export function modelUrl(client: string, member = 0): string {
  return `http://${client}.invalid:${member + 1}`;
}

/** As with TCP, an outage delays messages and loses none. */
class Path {
  #held: (() => void)[] | null = null;

  send(callback: () => void): void {
    if (this.#held === null) setTimeout(callback, 1);
    else this.#held.push(callback);
  }

  hold(): void {
    this.#held ??= [];
  }

  release(): void {
    const held = this.#held ?? [];
    this.#held = null;
    for (const callback of held) this.send(callback);
  }
}

export function memberOf(url: string): number {
  return Number(new URL(url).port) - 1;
}

/** Until the result is disposed of. */
export function useModel(model: EtcdModel): Disposable & { route(client: string): Route<Path> } {
  const real = { ...etcdNetwork };
  const routes = new Map<string, Route<Path>>();
  const route = (client: string): Route<Path> => {
    const known = routes.get(client) ?? { requests: new Path(), responses: new Path(), events: new Path() };
    routes.set(client, known);
    return known;
  };
  etcdNetwork.connect = (url) => new ModelChannel(model, memberOf(url), route(new URL(url).hostname.replace(".invalid", "")));
  etcdNetwork.readMetrics = async (url) => model.metrics(memberOf(url));
  return { route, [Symbol.dispose]: () => void Object.assign(etcdNetwork, real) };
}
