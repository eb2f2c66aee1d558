/** The renewal of a grant across a failover. */
import { afterAll, expect, test } from "bun:test";
import { renameSync } from "node:fs";
import { GrantMount, newGrant, revoke, serialIn, sh } from "../grants/renewal-site.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, run, runOk, TestMount } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

afterAll(cleanUp);

test("[CRED-11] a grant that is replaced during a failover keeps its session, and its connections to other nodes", async () => {
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "10s"] });
  const other = await TestMount.mount(cluster);
  const { dataDir } = cluster.nodes.get("a");
  const issuer = { addr: cluster.addr, dataDir, binary: KISEKI, credentials: (tenant: string) => cluster.credentials(tenant) };
  const [file, next] = [await newGrant(issuer), await newGrant(issuer)];
  const mount = await new GrantMount().mount(issuer, "--credentials", file);
  const holder = new Locker();
  await holder.all(`open a ${mount.path}/locked O_RDWR`, "flock a ex", `open b ${mount.path}/gone O_RDWR`, "write b kept", "fsync b");
  await sh("rm gone; seq 2000000 > before; sync .", mount.path);
  await cluster.untilHealthy();

  const old = serialIn(file);
  const drained = cluster.command("drain", await cluster.owner());
  renameSync(next, file);
  await Promise.all([drained, mount.untilUsing(serialIn(file))]);
  await revoke(issuer, old);
  await sh("seq 3000000 > after; sync after", mount.path);
  await sh("seq 3000000 | cmp - after", other.path);
  expect(await holder.all("write b K", "fsync b", "read b", "write a held", "fsync a")).toEqual(["1", "ok", "Kept", "4", "ok"]);
  expect((await run("flock", ["--nonblock", "locked", "true"], { cwd: other.path })).status).toBe(1);
  expect(mount.log()).not.toContain("revoked");
  await holder.end();
  await runOk(KISEKI, ["umount", mount.path]);
});
