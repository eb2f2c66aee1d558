/** The stored form of snapshots keeps opening. */
import { afterAll, expect, test } from "bun:test";
import { describeMounted, Fixture } from "../fixtures/fixture.ts";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";
import { snapshot } from "./support.ts";

afterAll(cleanUp);

test("the snapshots of a killed node of data format 4 open", async () => {
  const fixture = await Fixture.unpack("format-4");
  const dataDir = fixture.path("data");
  await using node = await TestNode.start({ dataDir });
  const site = { addr: node.addr, credentials: async () => fixture.path("acme.json") };
  for (const name of ["filled", "extended"]) {
    await using mount = await TestMount.mount(site, { tenant: "acme", args: ["-o", `snapshot=${name}`] });
    expect(await describeMounted(mount.path)).toEqual(fixture.expectedTree("acme", name));
    expect(await snapshot("list", mount)).not.toContain("deleted");
  }
  expect(await node.stopAndVerify()).toMatchObject({ status: 0, stdout: expect.stringContaining(" 0 damages") });
});
