/** The requests of kiseki sync out of a namespace. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";

afterAll(cleanUp);

const [DIRECTORIES, FILES_EACH] = [20, 100];

test("an export of small files sends less than one request for every four", async () => {
  const metricsPort = await freePort();
  const node = await TestNode.start({ args: ["--http", `127.0.0.1:${metricsPort}`] });
  const [source, copy] = [tempDirectory("source-"), tempDirectory("copy-")];
  for (let directory = 0; directory < DIRECTORIES; directory++) {
    mkdirSync(join(source, `${directory}`));
    for (let file = 0; file < FILES_EACH; file++) writeFileSync(join(source, `${directory}/${file}`), `${directory}/${file}`.padEnd(1_000));
  }
  const options = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const gets = async (): Promise<number> =>
    Number(/^kiseki_node_request_duration_seconds_count\{tenant="t",operation="get"\} (.+)$/m.exec(await scrape(metricsPort))?.[1] ?? 0);
  await runOk(KISEKI, ["sync", source, "kiseki://default/labels", ...options]);
  const before = await gets();
  await runOk(KISEKI, ["sync", "kiseki://default/labels", copy, ...options]);
  await runOk("diff", ["-r", source, copy]);
  expect((await gets()) - before).toBeWithin(1, (DIRECTORIES * FILES_EACH) / 4);
});
