/** A mount that starts while its tenant has no owner. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki, mountpoint } from "../support/cli.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

test("[CLUSTER-2] a new mount waits for a failover that outlasts one attempt to connect, but only for its connect_timeout", async () => {
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "12s"] });
  const options = ["--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")];
  const job = (script: string, ...more: string[]) => {
    const path = mountpoint();
    const log = ["--log-file", join(tempDirectory("log-"), "mount.log")];
    return kiseki(["run", path, ...options, ...log, ...more, "--", "sh", "-c", script, path]);
  };
  expect((await job('echo before > "$0/f"')).status).toBe(0);
  await cluster.untilHealthy();
  await cluster.node(await cluster.owner()).kill();

  // The first address gets half of the timeout. The live node must respond in that time, and the lease must outlast the whole.
  const [patient, hurried] = await Promise.all([job('cat "$0/f"'), job("true", "--connect-timeout", "5s")]);
  expect(patient).toMatchObject({ status: 0, stdout: "before\n" });
  expect(hurried).toMatchObject({ status: 3, stderr: expect.stringContaining("no node of the cluster serves the tenant now") });
});
