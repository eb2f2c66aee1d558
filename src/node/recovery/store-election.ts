/**
 * Makes all nodes of a cluster use one store. An address or a path proves nothing, because each node resolves it by itself.
 *
 * The cluster's mark is an empty record with a random name, and etcd has that name. While etcd has none, a node creates a record in the
 * store that it reaches, and then proposes it to etcd, which keeps the first proposal. So etcd never names a mark that does not exist, and
 * no node waits for another that may have crashed. A record that etcd does not name means nothing.
 *
 * Only a store with the mark gets kiseki.json or the mark of a shared directory, which every process checks as it stores chunks.
 *
 * An import and the switch of a move create the mark in the same way. etcd has none after a recovery, and in a cluster from before 0.9.0.
 * A node then proposes only a store that shows the cluster's earlier use.
 */

import { discard } from "#common/discard.ts";
import { readClaim } from "#node/chunks/store-claim.ts";
import { type CandidateStore, RECORDS } from "#node/chunks/store-records.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import type { EtcdTimeline } from "#node/cluster/witness/etcd-timeline.ts";
import { hasMetadataBackup } from "./backup/metadata-objects.ts";

const NO_CONTENT = new Uint8Array(0);

/** Calls throw Error, in one line, for a wrong store, and the errors of the store and of etcd. */
export class StoreElection {
  readonly #timeline: EtcdTimeline;
  readonly #store: CandidateStore;
  readonly #creator: string;

  /** `creator` names this process in the messages of the nodes that do not find its mark. */
  constructor(timeline: EtcdTimeline, store: CandidateStore, creator: string) {
    this.#timeline = timeline;
    this.#store = store;
    this.#creator = creator;
  }

  /** Refuses a store that cannot be the cluster's, and changes nothing. Returns false if the cluster has no mark yet. */
  async check(): Promise<boolean> {
    const mark = await this.#timeline.storeMark();
    if (mark === null) {
      if (!(await this.#isNewCluster()) && !(await this.#showsEarlierUse())) throw this.#refusal("it lacks the cluster's claim");
    } else if (!(await this.#store.records.has(mark.record)))
      throw this.#refusal(`it lacks the cluster's mark ${mark.record} in ${RECORDS}, which ${mark.creator} created`);
    return mark !== null;
  }

  /** Like `check`, but gives the cluster a mark if it has none. That fixes the store, so call it after all other checks of the store. */
  async settle(): Promise<void> {
    if (await this.check()) return;
    const { records, namesCluster } = this.#store;
    const record = `store-${crypto.randomUUID()}`;
    try {
      await records.create(record, NO_CONTENT);
    } catch (error) {
      // A full store must not stop an upgrade or a recovery. A later start creates the mark.
      if (namesCluster && (await this.#showsEarlierUse())) return void (await this.check());
      throw error;
    }
    // After a failure the record stays, because etcd may still execute the proposal.
    if (await this.#timeline.proposeStoreMark({ record, creator: this.#creator })) return;
    await records.delete(record).catch(discard);
    await this.check();
  }

  async #isNewCluster(): Promise<boolean> {
    return (await this.#timeline.term()) === null && !(await this.#timeline.hasKeys(Key.ns.below()));
  }

  async #showsEarlierUse(): Promise<boolean> {
    const { records, namesCluster } = this.#store;
    // In this order: the claim exists before a term is recorded.
    const wasClaimed = (await this.#timeline.term()) !== null;
    if ((await readClaim(records)) !== null) return true;
    if (!wasClaimed) return namesCluster || (await records.wasUsedUnclaimed());
    // The claim is lost, and only a running node can write a new one. A node without the claim never writes a metadata backup.
    return namesCluster && ((await this.#timeline.isGuest()) || (await hasMetadataBackup(records)));
  }

  #refusal(finding: string): Error {
    const { name } = this.#store.records;
    const remedy = name.startsWith("/")
      ? "mount the cluster's shared directory"
      : `check that ${name.startsWith("s3:") ? "the S3 endpoint leads" : "--ceph-conf leads"} to the same store as on the other nodes`;
    return new Error(`${name}: the chunks are not there (${finding}); ${remedy}`);
  }
}
