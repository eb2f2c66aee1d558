import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { findEventLoopFd } from "./event-loop-fd.ts";

test("each thread finds the descriptor of its own event loop", async () => {
  const source = `import { findEventLoopFd } from "${import.meta.dir}/event-loop-fd.ts"; postMessage(findEventLoopFd()); setInterval(() => {}, 1000);`;
  const worker = new Worker(URL.createObjectURL(new Blob([source])));
  const { data: ofWorker } = await new Promise<MessageEvent>((resolve) => worker.addEventListener("message", resolve));
  const own = findEventLoopFd();
  using listener = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data: () => undefined } });
  const watches = (fd: number | null) =>
    new RegExp(`^tfd:\\s+${listener.fd}\\b`, "m").test(readFileSync(`/proc/self/fdinfo/${fd}`, "utf8"));
  expect([watches(own), watches(ofWorker), findEventLoopFd()]).toEqual([true, false, own]);
  worker.terminate();
});
