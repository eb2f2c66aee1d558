/**
 * Each client request passes through response(). A node that does not own the tenant redirects it. The owner handles it locally, and holds
 * the response until etcd's quorum has every change that it could reveal.
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { moved } from "#common/protocol/refusals.ts";
import { isCorruption } from "#node/metadata/tables/errors.ts";
import type { Fitness } from "../fitness/fitness.ts";
import type { EtcdWriter } from "../layout/etcd-writer.ts";
import { Key } from "../layout/key-layout.ts";
import type { Routing } from "../member.ts";
import type { Audience } from "../replication/tenant-log.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import type { Homes } from "./homes.ts";
import type { Moves } from "./moves.ts";
import type { Ownership } from "./ownership.ts";
import type { Successors } from "./successors.ts";

export interface OwnerRoutingOptions {
  readonly node: string;
  readonly state: ClusterState;
  readonly writer: EtcdWriter;
  readonly ownership: Ownership;
  readonly prefix: string;
  readonly fitness: Fitness;
  readonly homes: Homes;
  readonly moves: Moves;
  readonly successors: Successors;
  readonly onRequest: (tenant: string) => void;
  readonly replicasOf: (tenant: string) => string[];
}

export class OwnerRouting implements Routing {
  readonly #options: OwnerRoutingOptions;

  constructor(options: OwnerRoutingOptions) {
    this.#options = options;
  }

  serves(tenant: string): boolean {
    return this.#options.ownership.serving(tenant) !== null;
  }

  isLeaving(tenant: string): boolean {
    return this.#options.ownership.isLeaving(tenant);
  }

  awaitsMounts(tenant: string): boolean {
    return this.#options.moves.awaitsMounts(tenant);
  }

  settled(tenant: string): Promise<void> | null {
    return this.#options.ownership.serving(tenant)?.barrier() ?? null;
  }

  response<T>(tenant: string, work: () => MaybePromise<T>, audience: Audience): MaybePromise<T> {
    const { state, ownership, fitness, onRequest } = this.#options;
    onRequest(tenant);
    const log = ownership.serving(tenant);
    if (log === null) {
      if (state.text(Key.owner(tenant)) === null) this.#findOwner(tenant).catch(discard);
      throw this.#moved(tenant);
    }
    let result: MaybePromise<T>;
    try {
      result = work();
    } catch (error) {
      result = Promise.reject(error);
    }
    if (!(result instanceof Promise) && log.has(log.noteResponse(audience)) && ownership.serving(tenant) === log) return result;
    const confirm = async (namespace: string | null): Promise<void> => {
      await log.barrier(log.noteResponse({ ...audience, namespace }));
      if (ownership.serving(tenant) !== log) throw this.#moved(tenant);
    };
    return Promise.resolve(result).then(
      async (value) => {
        await confirm(audience.namespace);
        return value;
      },
      async (error: unknown) => {
        // An intact replica may have started since the corruption was found.
        if (isCorruption(error) && ownership.serving(tenant) === log) ownership.yieldIfUnfit(tenant);
        // A refusal may rest on the usage or the chunks of any namespace.
        await confirm(null);
        const isIoError = !(error instanceof NodeError) || error.code === "io";
        const isServing = (): boolean => ownership.serving(tenant) === log;
        if (isIoError && ((await fitness.outlastFault(tenant, isServing)) || !isServing())) throw this.#moved(tenant);
        throw error;
      },
    );
  }

  #moved(tenant: string): NodeError {
    const { node, state, successors } = this.#options;
    const owner = state.text(Key.owner(tenant)) ?? successors.of(tenant);
    const isOther = owner !== null && owner !== node;
    return moved((isOther ? state.text(Key.node(owner)) : null) ?? "");
  }

  /**
   * Gives a new tenant a home, and leaves it to that node. Otherwise it claims the ownerless tenant if this node is a replica, or else
   * announces it to its replicas. @throws GrpcError
   */
  async #findOwner(tenant: string): Promise<void> {
    const { node, prefix, state, writer, ownership, homes, successors, replicasOf } = this.#options;
    const key = Key.tenant(tenant);
    const first = state.text(key) === null && successors.of(tenant) === null ? homes.firstHome(tenant) : null;
    if (first !== null) {
      successors.note(tenant, first);
      const changes = [
        { put: Key.home(tenant), value: first },
        { put: Key.successor(tenant), value: first },
        { put: key, value: "" },
      ];
      await writer.writeIf([{ key: prefix + key, modRevision: 0 }], changes);
    } else if (replicasOf(tenant).includes(node)) await ownership.claim(tenant);
    else if (state.text(key) === null) await writer.write([{ put: key, value: "" }]);
  }
}
