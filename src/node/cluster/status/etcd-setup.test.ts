import { expect, test } from "bun:test";
import { oldEtcdNotice, unsafeEtcdProblems } from "./etcd-setup.ts";

test.each(["3.3.27", "3.4.45", "3.5.0", "3.5.36", "3.6.0-rc.1", "3.6.17", "3.7.4"])("etcd %s gets a notice, once", (version) => {
  expect(oldEtcdNotice(["3.6.18", version, null, version])).toStartWith(`etcd ${version} has known bugs`);
});

test("fixed and unknown versions of etcd get no notice", () => {
  expect(oldEtcdNotice(["3.5.37", "3.5.100", "3.6.18", "3.7.5", "3.8.0", "4.0.0", null])).toBeNull();
});

test("[CLUSTER-31] only etcd 3.5.0 to 3.5.2 are unsafe", () => {
  const isUnsafe = (version: string | null): boolean => {
    const status = { version, bytes: null, quotaBytes: null, isLeader: false, alarms: [] };
    return unsafeEtcdProblems([{ endpoint: "http://127.0.0.1:2379", status, isOpen: false }]).length > 0;
  };
  const versions = ["3.4.2", "3.4.23", "3.5.0-rc.1", "3.5.0", "3.5.1", "3.5.2", "3.5.3", "3.5.10", "3.5.21", "3.6.0", null];
  expect(versions.filter(isUnsafe)).toEqual(["3.5.0-rc.1", "3.5.0", "3.5.1", "3.5.2"]);
});
