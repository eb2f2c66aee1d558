/** Voluntary moves between real cluster members, in virtual time. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { ETCD_3_4_23 } from "../simulator/cluster/etcd/versions.ts";
import { cleanUp } from "../support/resources.ts";
import { Members, NODES, TENANT } from "./members.ts";

setDefaultTimeout(300_000);
afterAll(cleanUp);

const HOME = `home/${TENANT}`;
const UNDONE = `undone/${TENANT}`;

/** Starts a cluster whose tenant has mounts. @returns the owner, and then the other nodes */
async function start(members: Members): Promise<string[]> {
  const owner = await members.start();
  members.unreachable = new Set();
  await members.until(() => members.text(HOME) === owner);
  return [owner, ...NODES.filter((node) => node !== owner)];
}

/** Waits until the tenant has left its owner and is at rest again. @returns the nodes that served it meanwhile */
async function journey(members: Members, owner: string): Promise<string[]> {
  const stops = [owner];
  await members.until(() => {
    stops.push(...members.serving.filter((node) => node !== stops.at(-1)));
    return stops.length > 1 && members.text(`moving/${TENANT}`) === null;
  });
  return stops.slice(1);
}

test("[CLUSTER-25] a move that no mount follows is undone with its home, and a later drain avoids that node", async () => {
  await using members = new Members(ETCD_3_4_23);
  const [owner, walled, open] = await start(members);
  members.unreachable = new Set([walled]);
  await members.write(HOME, walled);
  await members.untilServed(owner);
  expect(members.member(walled).routing.awaitsMounts(TENANT)).toBe(true);
  expect(await journey(members, owner)).toEqual([walled, owner]);
  expect([members.text(HOME), members.text(UNDONE)]).toEqual([owner, walled]);
  await members.write(`drain/${owner}`);
  expect(await journey(members, owner)).toEqual([open]);
  await members.write(`member/${walled}`, null);
  await members.until(() => members.text(UNDONE) === null);
});

test("[CLUSTER-25] a drain tries each replica once, and is then undone", async () => {
  await using members = new Members(ETCD_3_4_23);
  const [owner, ...others] = await start(members);
  members.unreachable = new Set(others);
  await members.write(`drain/${owner}`);
  const stops = await journey(members, owner);
  expect([stops.slice(0, -1).sort(), stops.at(-1)]).toEqual([others, owner]);
  expect([members.text(`drain/${owner}`), members.text(HOME)]).toEqual([null, owner]);
});

test("a tenant without mounts stays on a node that mounts cannot reach", async () => {
  await using members = new Members(ETCD_3_4_23);
  const [owner, other] = await start(members);
  members.unreachable = null;
  await members.write(HOME, other);
  expect([await journey(members, owner), members.text(UNDONE)]).toEqual([[other], null]);
});

test("[CLUSTER-18] the owner replaces a home that was removed", async () => {
  await using members = new Members(ETCD_3_4_23);
  const [owner] = await start(members);
  await members.write(HOME, "removed");
  await members.until(() => members.text(HOME) === owner);
  expect(members.serving).toEqual([owner]);
});
