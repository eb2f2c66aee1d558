/** A storage node keeps serving at its limits on open files and unauthenticated peers. */
import { afterAll, expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { connect as connectClient, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

const OPEN_FILES = 256;
const NAMESPACES = 120;

/** Opens connections that never send anything, from a local address. */
async function strangers(node: TestNode, count: number, localAddress: string): Promise<Socket[]> {
  const [host, port] = node.addr.split(":") as [string, string];
  return await Promise.all(
    Array.from({ length: count }, async () => {
      const socket = connect({ host, port: Number(port), localAddress });
      socket.on("error", () => undefined);
      await new Promise((resolve) => socket.once("connect", resolve).once("close", resolve));
      return socket;
    }),
  );
}

test("[NODE-4] with a limit of 256 open files, a node handles more namespaces than that, idle unauthenticated peers, and a restart", async () => {
  const node = await TestNode.start({ openFiles: OPEN_FILES });
  const client = await connectClient(node.addr, identityIn(await node.credentials("t")));
  for (let i = 0; i < NAMESPACES; i++) await client.call("namespaceCreate", { name: `n${i}` });
  await client.call("bye", {});
  await client.close();
  const all = await TestMount.mount(node, { namespace: "all" });
  await runOk("bash", ["-c", `for i in $(seq 0 ${NAMESPACES - 1}); do echo $i > n$i/file; done`], { cwd: all.path });
  const descriptors = () => readdirSync(`/proc/${node.pid}/fd`).length;
  expect(descriptors()).toBeLessThan(OPEN_FILES - 40);

  const silent = await strangers(node, 200, "127.0.0.7");
  expect(descriptors()).toBeLessThan(OPEN_FILES - 10);
  const other = await TestMount.mount(node, { namespace: "n5" });
  expect(await runOk("cat", ["file"], { cwd: other.path })).toBe("5\n");
  for (const socket of silent) socket.destroy();
  await other.unmount();

  await node.stop();
  // The mount's requests would open shards before the count.
  all.freeze();
  await node.restart();
  expect(descriptors()).toBeLessThan(80);
  all.resume();
  const sum = "for i in $(seq 0 $1); do cat n$i/file; done | awk '{sum += $1} END {print sum}'";
  expect(await runOk("bash", ["-c", sum, "bash", String(NAMESPACES - 1)], { cwd: all.path })).toBe(
    `${(NAMESPACES * (NAMESPACES - 1)) / 2}\n`,
  );
  await all.unmount();
  await node.stop();
});

test("[NODE-4] with too low a limit of open files, the node reports it and does not start", async () => {
  const node = await TestNode.start();
  await node.stop();
  const command = `ulimit -n 100; exec ${KISEKI} serve --data-dir ${join(node.dataDir)} --listen 127.0.0.1:0`;
  expect(await run("bash", ["-c", command])).toMatchObject({
    status: 1,
    stderr: "kiseki: this process may open 100 files (ulimit -n), and a storage node needs at least 128; raise the limit\n",
  });
});
