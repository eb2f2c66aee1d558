/** A mount's commit reaches the node only after the tenant's first grant, and its process dies before it can store the chunk's key. */
import { afterAll, expect, test } from "bun:test";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, onCleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

/** Forwards connections to a node. During the fault it loses the requests of the first, lets one more connect, and stalls the rest. */
async function startRelay(addr: string) {
  const [host, port] = addr.split(":");
  const relay = { addr: "", isFaulty: false, lostBytes: 0, stalled: 0 };
  let [accepted, duringFault] = [0, 0];
  const server = createServer((client: Socket) => {
    const isFirst = ++accepted === 1;
    client.on("error", () => undefined);
    if (relay.isFaulty && ++duringFault > 1) {
      relay.stalled++;
      client.resume();
      return;
    }
    const node = connect(Number(port), host).on("error", () => undefined);
    node.on("close", () => client.destroy()).pipe(client);
    client.on("close", () => node.destroy());
    client.on("data", (data) => {
      if (isFirst && relay.isFaulty) relay.lostBytes += data.length;
      else node.write(data);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const end = (): void => void server.close();
  onCleanUp({ end, endNow: end });
  relay.addr = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  return relay;
}

test("[CRED-9] a crash during the tenant's first grant leaves the mount's writes readable for grants, also in a snapshot", async () => {
  await using node = await TestNode.start();
  const [credentials, local] = [await node.credentials("t"), tempDirectory()];
  const source = join(local, "source");
  await runOk("sh", ["-c", `head -c 200000 /dev/urandom > ${source}`]);
  const relay = await startRelay(node.addr);
  await using master = await TestMount.mount({ addr: relay.addr, credentials: async () => credentials });
  const grant = async (scope: string): Promise<string> => {
    const issuer = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--credentials", credentials];
    await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, "--namespace", scope, "--expires", "1h", "--out", join(local, scope)]);
    return join(local, scope);
  };

  const script = `
import os, sys
os.mkdir("d")
with open("d/f", "wb", 0) as file:
    file.write(open(sys.argv[1], "rb").read()); print(flush=True); sys.stdin.read()`;
  const writer = Bun.spawn(["python3", "-c", script, source], { cwd: master.path, stdin: "pipe" });
  await writer.stdout.getReader().read();
  relay.isFaulty = true;
  await writer.stdin.end();
  expect(await writer.exited).toBe(0);
  // More than pings.
  await until(() => relay.lostBytes > 400, "the commit to be lost");
  const { pid } = master;
  process.kill(pid, "SIGSTOP");
  await grant("default:ro");
  process.kill(pid, "SIGCONT");
  await until(() => relay.stalled > 0, "the mount to start storing the key");
  process.kill(pid, "SIGKILL");
  relay.isFaulty = false;

  await runOk("sync", [master.path]);
  await until(() => master.pid !== pid && master.pid !== master.supervisorPid, "a new mount process");
  await runOk(KISEKI, ["snapshot", "create", master.path, "v1"]);
  const file = await grant("default@v1");
  await using reader = await TestMount.mount({ addr: node.addr, credentials: async () => file });
  await runOk("cmp", [source, join(reader.path, "d/f")]);
});
