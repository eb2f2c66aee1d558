/** A real Worker with tcp-direct, which opens late, cannot open, or dies. */

import { expect, test } from "bun:test";
import { TCP_DIRECT } from "#common/protocol/fabric/providers.ts";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { RdmaService, type RdmaServiceOptions, spawnRdmaWorker } from "./rdma-service.ts";

const HOST = "127.0.0.1";

async function start(port: number, options: RdmaServiceOptions = {}) {
  const warnings: string[] = [];
  const logger = { info: () => undefined, warn: (_: object, message: string) => warnings.push(message) };
  const service = await RdmaService.start([{ name: TCP_DIRECT, source: HOST, port }], logger, options);
  const offered = () => until(async () => service.offers.length > 0, "an offer");
  return { service, warnings, offered, [Symbol.asyncDispose]: () => service.stop() };
}

test("[FABRIC-5] a fabric that opens after the node has stopped waiting is offered then", async () => {
  const gate = Promise.withResolvers<void>();
  const spawn = (): Worker => {
    const worker = spawnRdmaWorker();
    const post = worker.postMessage.bind(worker);
    return Object.assign(worker, { postMessage: (message: unknown) => void gate.promise.then(() => post(message)) });
  };
  await using node = await start(0, { spawn, startWaitMs: 10 });
  expect(node.service.offers).toEqual([]);
  expect(node.warnings).toEqual(["no fabric has opened within 0.01 s: transfers use TLS until one does"]);
  gate.resolve();
  await node.offered();
});

test("[FABRIC-5] a fabric that cannot open is tried again", async () => {
  const port = await freePort();
  const other = Bun.listen({ hostname: HOST, port, socket: { data: () => undefined } });
  await using node = await start(port, { startWaitMs: 50_000 });
  expect(node.warnings).toEqual(["a fabric can't be used"]);
  other.stop();
  await node.offered();
  expect(node.service.offers).toEqual([{ provider: TCP_DIRECT, domain: `${HOST}:${port}` }]);
});

test.each([
  ["throws", (worker: Worker) => worker.postMessage(null), true],
  ["is terminated", (worker: Worker) => worker.terminate(), false],
])("[FABRIC-5] a thread that %s is restarted", async (_, kill, hasFixedPort) => {
  const port = hasFixedPort ? await freePort() : 0;
  const workers: Worker[] = [];
  const spawn = (): Worker => workers[workers.push(spawnRdmaWorker()) - 1] as Worker;
  await using node = await start(port, { spawn });
  await node.offered();
  kill(workers[0] as Worker);
  await until(async () => workers.length === 2, "a second thread");
  await node.offered();
  expect(node.warnings).toContain("the RDMA thread has exited: transfers use TLS until it has restarted");
});
