/** The simulator on a product with a bug, for the tests of its checks and reports. The first argument names the bug. */
import "./runtime/install.ts";

const { Filesystem } = await import("#client/fs/filesystem.ts");
const { ChunkHolds } = await import("#node/references/chunk-holds.ts");
const { NamespaceRanges } = await import("#client/fs/ranges/namespace-ranges.ts");
const { KeyChanges } = await import("#node/cluster/replication/key-changes.ts");
const { ClusterKeys } = await import("#node/cluster/replication/cluster-keys.ts");
const { Recovery } = await import("#node/coherence/sessions/recovery.ts");
const { Session } = await import("#node/coherence/sessions/session.ts");
const { Tenant } = await import("#node/tenant/tenant.ts");

const BUGS: Record<string, () => void> = {
  "appends-twice": () => {
    const { write } = Filesystem.prototype;
    Filesystem.prototype.write = async function (caller, ino, handle, offset, data, isAppend) {
      await write.call(this, caller, ino, handle, offset, isAppend ? Buffer.concat([data, data]) : data, isAppend);
      return data.length;
    };
  },
  "no-range-recall": () => {
    Session.prototype.recallRange = async ({ range }) => ({ yielded: range });
  },
  "late-flush-wins": () => {
    NamespaceRanges.prototype.isOvertaken = async () => false;
  },
  "fixed-grace": () => {
    Recovery.prototype.extend = () => {};
    Object.defineProperty(Recovery.prototype, "holdsTimers", { value: false });
  },
  "early-key": () => {
    const [{ addKey }, { add }] = [ClusterKeys.prototype, KeyChanges.prototype];
    ClusterKeys.prototype.addKey = function (tenant, epoch, wrapped) {
      this.acceptOffer(tenant, [...this.keys(tenant), { epoch, wrapped }]);
      return addKey.call(this, tenant, epoch, wrapped);
    };
    KeyChanges.prototype.add = async function (record, key) {
      // This records a list without putting it in force.
      await record.withdrawTo([...record.inForce, key]);
      await add.call(this, record, key);
    };
  },
  "no-holds": () => {
    ChunkHolds.prototype.isHeld = () => false;
  },
  "no-references": () => {
    Tenant.prototype.references = async () => ({ referenced: new Set(), recent: new Set() });
  },
};
BUGS[process.argv.splice(2, 1)[0]]();
await import("./main.ts");
