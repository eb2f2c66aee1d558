/** The stored form of snapshots keeps opening, and a release without them refuses it. */
import { afterAll, expect, test } from "bun:test";
import { describeMounted, Fixture } from "../fixtures/fixture.ts";
import { cleanUp, run, TestMount, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";
import { snapshot } from "./support.ts";

afterAll(cleanUp);

const FORMAT_3_BINARY = await releaseBinary("49f8500");

test("the snapshots of a killed node of data format 4 open, and 49f8500 refuses to serve or collect the directory", async () => {
  const fixture = await Fixture.unpack("format-4");
  const dataDir = fixture.path("data");
  for (const command of [["serve", "--listen", "127.0.0.1:0"], ["gc"]]) {
    const refused = await run(FORMAT_3_BINARY, [...command, "--data-dir", dataDir]);
    expect(refused).toMatchObject({ status: 1, stderr: expect.stringContaining("format 4") });
  }
  await using node = await TestNode.start({ dataDir });
  const site = { addr: node.addr, credentials: async () => fixture.path("acme.json") };
  for (const name of ["filled", "extended"]) {
    await using mount = await TestMount.mount(site, { tenant: "acme", args: ["-o", `snapshot=${name}`] });
    expect(await describeMounted(mount.path)).toEqual(fixture.expectedTree("acme", name));
    expect(await snapshot("list", mount)).not.toContain("deleted");
  }
  expect(await node.stopAndVerify()).toMatchObject({ status: 0, stdout: expect.stringContaining(" 0 damages") });
});
