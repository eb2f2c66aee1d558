import { expect, test } from "bun:test";
import { oldEtcdNotice } from "./etcd-setup.ts";

test.each(["3.3.27", "3.4.9", "3.4.41", "3.5.0", "3.5.27", "3.6.0-rc.1", "3.6.8"])("etcd %s gets a notice, once", (version) => {
  expect(oldEtcdNotice(["3.6.9", version, null, version])).toStartWith(`etcd ${version} has known bugs`);
});

test("fixed and unknown versions of etcd get no notice", () => {
  expect(oldEtcdNotice(["3.4.42", "3.5.28", "3.5.100", "3.6.9", "3.6.10", "3.7.0", "4.0.0", null])).toBeNull();
});
