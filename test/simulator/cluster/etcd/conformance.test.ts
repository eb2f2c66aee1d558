/** The conformance suite on the installed etcd, and on the model of each version. */
import { afterAll } from "bun:test";
import { cleanUp } from "../../../support/harness.ts";
import { etcdConformance } from "./conformance.ts";
import { modelUrl, useModel } from "./in-process.ts";
import { EtcdModel } from "./model.ts";
import { startRealEtcd, versionOfBinary } from "./real.ts";
import { ETCD_VERSIONS } from "./versions.ts";

afterAll(cleanUp);

etcdConformance("etcd", await versionOfBinary(), startRealEtcd);

for (const version of ETCD_VERSIONS)
  etcdConformance("the model of etcd", version, async (quotaBytes) => {
    const model = new EtcdModel(version, { quotaBytes });
    const network = useModel(model);
    return {
      url: modelUrl("test"),
      enableAccessControl: async (users) => {
        model.access.users = users;
      },
      expireTokens: async () => model.access.expireTokens(),
      [Symbol.asyncDispose]: async () => network[Symbol.dispose](),
    };
  });
