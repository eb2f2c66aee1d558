/** tcp-direct on real mounts. src/client/transfer/rdma-path.test.ts has its conformance suite, and a long run repeats fabric.test.ts over it. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { connect } from "node:net";
import { join } from "node:path";
import { mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { expectTransfersOver } from "../support/fabric/over-fabric.ts";
import { freePort } from "../support/free-port.ts";
import { cleanEnvironment, cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { cacheStats, storeFile } from "../support/mount/l2.ts";

afterAll(cleanUp);

const OVER_IT = ["-o", "transport=tcp-direct", "--cache-mode", "bypass"];

let port: number;
let node: TestNode;
let expected: string;
beforeAll(async () => {
  port = await freePort();
  node = await TestNode.start({ args: ["--transports", "tcp-direct", "--tcp-direct-port", String(port)] });
  expected = await storeFile(node, "by-tls", 16);
});

async function where(of: TestNode): Promise<string[]> {
  return ["--data-addr", of.addr, "--credentials", await of.credentials("t")];
}

/** Reads a file again and again, through the page cache and past it, until its standard input ends. */
const READER = `
import mmap, os, select, sys
want = open(sys.argv[2], "rb").read(); block = mmap.mmap(-1, 1 << 20); print("started", flush=True)
while not select.select([sys.stdin], [], [], 0)[0]:
    for flags in [0, os.O_DIRECT]:
        fd = os.open(sys.argv[1], os.O_RDONLY | flags); os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        for at in range(0, len(want), len(block)): assert os.preadv(fd, [block], at) == len(block) and block[:] == want[at:at + len(block)]
        os.close(fd)
`;

/** Expects no error and no wrong byte of a reader while `disturb` runs. */
async function whileReading(path: string, disturb: () => Promise<void>): Promise<void> {
  const reader = Bun.spawn(["python3", "-c", READER, join(path, "by-tls"), expected], {
    env: cleanEnvironment(),
    stdio: ["pipe", "pipe", "inherit"],
  });
  try {
    await reader.stdout.getReader().read();
    await disturb();
  } finally {
    reader.stdin.end();
  }
  expect(await reader.exited).toBe(0);
}

test("[FABRIC-1] it carries reads and writes of a mount that names it, and of no other", async () => {
  await using mount = await TestMount.mount(node, { args: OVER_IT });
  await expectTransfersOver("tcp-direct", mount);
  await using byDefault = await TestMount.mount(node);
  await runOk("cmp", [join(mount.path, "file"), join(byDefault.path, "file")]);
  expect((await cacheStats(byDefault)).transport).toMatchObject({ fabric: null, fabricBytes: 0 });
  const rows = await runOk(KISEKI, ["transports", ...(await where(node))]);
  expect(rows).toMatch(new RegExp(`^tcp-direct +127\\.0\\.0\\.1 +127\\.0\\.0\\.1:${port} .*/s +only when it is named$`, "m"));
});

test("[FABRIC-1] a reader continues over TLS when its connection is cut, and returns to tcp-direct", async () => {
  declareFault();
  await using mount = await TestMount.mount(node, { args: OVER_IT });
  const transport = async () => (await cacheStats(mount)).transport;
  await whileReading(mount.path, async () => {
    await until(async () => (await transport()).fabricBytes > 0);
    await runOk("ss", ["-K", "-t", "dst", `127.0.0.1:${port}`]);
    await until(async () => (await transport()).fallbacks > 0);
    const { fabricBytes } = await transport();
    await until(async () => (await transport()).fabricBytes > fabricBytes);
  });
});

test("[CRASH-1] a stream continues through a kill and a replacement of the mount process", async () => {
  const path = mountpoint();
  await runOk(KISEKI, ["mount", path, ...(await where(node)), ...OVER_IT, "--log-file", join(tempDirectory("log-"), "mount.log")]);
  const streamingPid = async (): Promise<number | null> => {
    const { status, stdout } = await run(KISEKI, ["cache", "stats", path, "--json"]);
    return status === 0 && JSON.parse(stdout).transport.fabricBytes > 0 ? JSON.parse(stdout).pid : null;
  };
  let pid: number | null = null;
  const untilNextStreams = async (): Promise<number> => {
    const former = pid;
    await until(async () => {
      pid = await streamingPid();
      return pid !== null && pid !== former;
    });
    return pid as number;
  };
  await whileReading(path, async () => {
    process.kill(await untilNextStreams(), "SIGKILL");
    await untilNextStreams();
    await runOk(KISEKI, ["mount", "--replace", path]);
    await untilNextStreams();
  });
  await runOk(KISEKI, ["umount", path]);
});

test("[CRASH-1, FABRIC-3] a mount process that restarts while the node lacks the fabric uses TLS, and the fabric when it returns", async () => {
  await using own = await TestNode.start();
  const restart = (transport: string) => own.restart("SIGTERM", ["--transports", transport]);
  await restart("tcp-direct");
  const path = mountpoint();
  await runOk(KISEKI, ["mount", path, ...(await where(own)), ...OVER_IT, "--log-file", join(tempDirectory("log-"), "mount.log")]);
  const stats = async () => JSON.parse(await runOk(KISEKI, ["cache", "stats", path, "--json"]));
  const write = () => runOk("dd", ["if=/dev/urandom", `of=${path}/file`, "bs=1M", "count=1", "conv=fsync"]);
  await restart("tcp");
  process.kill((await stats()).pid, "SIGKILL");
  await write();
  await restart("tcp-direct");
  await until(async () => (await write().then(stats)).transport.fabricBytes > 0);
  await runOk(KISEKI, ["umount", path]);
});

test("[FABRIC-4] the node closes a connection that has no valid token, and sends it nothing", async () => {
  let received = 0;
  const socket = connect(port, "127.0.0.1", () => socket.write(randomBytes(32)));
  socket.on("data", ({ length }) => {
    received += length;
  });
  await until(() => socket.destroyed);
  expect(received).toBe(0);
});

test("[FABRIC-3] a node offers it only when it is named, and refuses a port that it cannot use", async () => {
  const plain = await TestNode.start();
  expect(await run(KISEKI, ["mount", tempDirectory("refused-"), ...(await where(plain)), ...OVER_IT])).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: no fabric can be used: tcp-direct: the storage node does not offer it; .*\n$/),
  });
  await plain.kill();
  const serve = ["serve", "--data-dir", tempDirectory("serve-"), "--listen", node.addr];
  for (const [args, message] of [
    [["--tcp-direct-port", "9101"], "9101: the node does not offer that transport; add --transports tcp-direct"],
    [["--transports", "tcp-direct", "--tcp-direct-port", "70000"], "70000: expected a port from 1 to 65535"],
  ] as const)
    expect(await run(KISEKI, [...serve, ...args])).toMatchObject({ status: 2, stderr: `kiseki: --tcp-direct-port ${message}\n` });
});
