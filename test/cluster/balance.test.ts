/** Tenants spread over the nodes. */
import { afterAll, expect, test } from "bun:test";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";

afterAll(cleanUp);

const NODES = ["a", "b", "c"];
const SHARE = IS_LONG ? 15 : 2;
/** Two rounds of housekeeping, in which a further tenant would move. */
const OBSERVE_MS = 4_000;

test(`[CLUSTER-18] each node owns ${SHARE} tenants, also after a rolling restart, and then none moves`, async () => {
  // On a loaded machine, the default lease could expire and move tenants.
  const cluster = await TestCluster.start({ init: ["--lease", "20s"] });
  const tenants = async () => (await cluster.report())?.tenants.map(({ owner, epoch }) => ({ owner, epoch })) ?? [];
  const isEven = async (): Promise<boolean> => {
    const all = await tenants();
    return NODES.every((node) => all.filter(({ owner }) => owner === node).length === SHARE);
  };
  for (let index = 0; index < SHARE * NODES.length; index++)
    await runOk(KISEKI, ["namespace", "list", "--data-addr", cluster.addr, "--credentials", await cluster.credentials(`t${index}`)]);
  await until(isEven, "new tenants to spread");
  for (const node of NODES) {
    await cluster.untilHealthy();
    await cluster.node(node).restart();
  }
  await until(isEven, "the balance to return");
  const settled = await tenants();
  await Bun.sleep(OBSERVE_MS);
  expect(await tenants()).toEqual(settled);
}, 900_000);
