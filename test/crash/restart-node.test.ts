/** The storage node is restarted or killed while mounts write. The writers continue, and no acknowledged change is lost. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const RESTARTS = 4;
const BETWEEN_RESTARTS_MS = 700;

/**
 * Repeats until a stop file exists: append a numbered record to "journal" and fsync it; create, write and close a file; rename it; create
 * and remove a directory; link. Logs each acknowledged step to a local file, so the test knows which changes must survive.
 */
const WRITER = `
import os, sys
where, acknowledged, stop = sys.argv[1:]
os.chdir(where)
ack = open(acknowledged, "w", buffering=1)
journal = os.open("journal", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
i = 0
while not os.path.exists(stop):
    if os.write(journal, b"%09d\\n" % i) != 10: sys.exit("short write")
    os.fsync(journal)
    with open(f"new-{i}", "x") as f: f.write(f"content {i}\\n" * (i % 2000))
    os.rename(f"new-{i}", f"file-{i}")
    os.mkdir(f"directory-{i}")
    if i % 2: os.rmdir(f"directory-{i}")
    os.link(f"file-{i}", f"link-{i}")
    if i % 3 == 0: os.unlink(f"file-{i}")
    print(i, file=ack)
    i += 1
os.close(journal)
`;

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

/** Expects exactly the results of the writer's `count` acknowledged rounds. */
async function expectWritten(directory: string, count: number): Promise<void> {
  expect(await runOk("cat", [join(directory, "journal")])).toBe(
    Array.from({ length: count }, (_, i) => `${String(i).padStart(9, "0")}\n`).join(""),
  );
  const expected: string[] = ["f 1 journal"];
  for (let i = 0; i < count; i++) {
    if (i % 3 !== 0) expected.push(`f 2 file-${i}`);
    expected.push(`f ${i % 3 === 0 ? 1 : 2} link-${i}`);
    if (i % 2 === 0) expected.push(`d 2 directory-${i}`);
  }
  expect((await runOk("find", [".", "-mindepth", "1", "-printf", "%y %n %P\\n"], { cwd: directory })).trim().split("\n").sort()).toEqual(
    expected.sort(),
  );
  const sums = await runOk("bash", ["-c", "cat $(ls -v | grep ^link-) | cksum"], { cwd: directory });
  const local = "import sys\nfor i in range(int(sys.argv[1])): sys.stdout.write(f'content {i}\\n' * (i % 2000))";
  expect(sums).toBe(await runOk("bash", ["-c", `python3 -c "$1" ${count} | cksum`, "bash", local]));
}

for (const signal of ["SIGTERM", "SIGKILL"] as const) {
  test(`[ATOMIC-4] ${signal} and restart of the node, ${RESTARTS} times: the writer continues, and each step applies once, as another mount confirms`, async () => {
    const mount = await TestMount.mount(node);
    const directory = join(mount.path, signal);
    await runOk("mkdir", [directory]);
    const local = tempDirectory("restart-");
    const [acknowledged, stop] = [join(local, "acknowledged"), join(local, "stop")];
    const writer = Bun.spawn(["python3", "-c", WRITER, directory, acknowledged, stop], {
      env: cleanEnvironment(),
      stdin: "ignore",
      stdout: "ignore",
      stderr: "pipe",
    });
    const rounds = () => (existsSync(acknowledged) ? readFileSync(acknowledged, "utf8").split("\n").length - 1 : 0);
    await until(() => rounds() > 0 || writer.exitCode !== null);
    await Bun.sleep(BETWEEN_RESTARTS_MS);
    for (let i = 0; i < RESTARTS; i++) {
      const before = rounds();
      await node.restart(signal);
      await Bun.sleep(BETWEEN_RESTARTS_MS);
      await until(() => rounds() >= before + 2 || writer.exitCode !== null);
    }
    mkdirSync(stop);
    expect(await new Response(writer.stderr).text()).toBe("");
    expect(await writer.exited).toBe(0);
    const count = rounds();
    expect(count).toBeGreaterThan(RESTARTS * 2);
    await expectWritten(directory, count);
    const elsewhere = await TestMount.mount(node);
    await expectWritten(join(elsewhere.path, signal), count);
    await elsewhere.unmount();
    await mount.unmount();
  });
}

test("[WRITE-3] fsynced and closed files survive kill -9 of the node without the client's help", async () => {
  const mount = await TestMount.mount(node, { args: ["-o", "wsync"] });
  const script = `
import os
fd = os.open("fsynced", os.O_WRONLY | os.O_CREAT); os.write(fd, b"s" * 5_000_000); os.fsync(fd)
with open("closed", "w") as f: f.write("c" * 5_000_000)
with open("small", "w") as f: f.write("small")
os.setxattr("small", "user.a", b"b")
`;
  await runOk("python3", ["-c", script], { cwd: mount.path });
  await node.kill();
  await mount.kill();
  await node.restart();
  const again = await TestMount.mount(node);
  expect(
    await runOk("bash", ["-c", "tr -d s < fsynced | wc -c; wc -c < fsynced; tr -d c < closed | wc -c; wc -c < closed; cat small"], {
      cwd: again.path,
    }),
  ).toBe("0\n5000000\n0\n5000000\nsmall");
  expect(await runOk("getfattr", ["--only-values", "-n", "user.a", join(again.path, "small")])).toBe("b");
  await again.unmount();
});

test("a read that began while the node was down completes when it is back", async () => {
  const mount = await TestMount.mount(node, { args: ["-o", "cache_mode=bypass"] });
  await node.kill();
  const reader = run("cksum", [join(mount.path, "fsynced")]);
  await Bun.sleep(1_000);
  await node.restart();
  const { status, stderr } = await reader;
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  await mount.unmount();
});

test("a large file is intact although the node is killed twice while it is written", async () => {
  const mount = await TestMount.mount(node);
  const source = "import hashlib, sys\nfor i in range(150): sys.stdout.buffer.write(hashlib.sha512(b'%d' % i).digest() * 16384)";
  const writer = runOk("bash", ["-c", `python3 -c "$1" > large`, "bash", source], { cwd: mount.path });
  for (let i = 0; i < 2; i++) {
    await Bun.sleep(150);
    await node.restart("SIGKILL");
  }
  await writer;
  const expected = await runOk("bash", ["-c", `python3 -c "$1" | cksum`, "bash", source]);
  await mount.unmount();
  const elsewhere = await TestMount.mount(node);
  expect(await runOk("bash", ["-c", "cksum < large"], { cwd: elsewhere.path })).toBe(expected);
  await elsewhere.unmount();
});

test("kiseki serve --verify finds no corruption after these restarts", async () => {
  await node.stop();
  const { status, stdout } = await run(KISEKI, ["serve", "--data-dir", node.dataDir, "--verify"]);
  expect(stdout).toContain(" 0 damages");
  expect(status).toBe(0);
});
