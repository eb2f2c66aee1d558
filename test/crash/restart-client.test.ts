/** The client is killed while applications write. Closed and fsynced data survives, and every file has content that it had at some time. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

/** The supervisor is killed too. write-behind.test.ts covers that case with write-behind. */
const WSYNC = { args: ["-o", "wsync"] };
const KILLS = 3;
const WRITE_MS = 1_500;
const RECORD_BYTES = 10;

/** Logs each acknowledged step to a local file: a close (small or large file), a replacement by rename, or an fsync up to a record. */
const WRITER = `
import os, sys
where, promises = sys.argv[1:]
os.chdir(where)
out = open(promises, "w", buffering=1)
journal = os.open("journal", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
try:
    for i in range(10**9):
        os.write(journal, b"%09d\\n" % i)
        if i % 7 == 0:
            os.fsync(journal)
            print("fsynced", i, file=out)
        size = (i % 5) * 300_000
        with open(f"closed-{i}", "w") as f: f.write(f"{i}\\n" + "x" * size)
        print("closed", i, size, file=out)
        with open("new", "w") as f:
            f.write(f"{i}\\n" * 1000); f.flush(); os.fsync(f.fileno())
        os.rename("new", "replaced")
        print("replaced", i, file=out)
        if i % 4 == 3:
            os.unlink(f"closed-{i - 3}")
            print("unlinked", i - 3, file=out)
except OSError:
    print("end", file=out)
`;

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test(`[WRITE-1, ATOMIC-5] kill -9 of the client under a writer, ${KILLS} times`, async () => {
  for (let kill = 0; kill < KILLS; kill++) {
    const mount = await TestMount.mount(node, WSYNC);
    const name = `run-${kill}`;
    await runOk("mkdir", [join(mount.path, name)]);
    const promises = join(tempDirectory("restart-"), "promises");
    const writer = Bun.spawn(["python3", "-c", WRITER, join(mount.path, name), promises], {
      env: cleanEnvironment(),
      stdio: ["ignore", "ignore", "ignore"],
    });
    // A run with no acknowledged step proves nothing.
    const promised = (): string => (existsSync(promises) ? readFileSync(promises, "utf8") : "");
    await until(() => /^fsynced [1-9].*^unlinked/ms.test(promised()) || writer.exitCode !== null);
    await Bun.sleep(WRITE_MS + kill * 130);
    await mount.kill();
    await writer.exited;
    const again = await TestMount.mount(node);
    await expectKept(join(again.path, name), readFileSync(promises, "utf8").trim().split("\n"));
    await again.unmount();
  }
});

async function expectKept(directory: string, promises: readonly string[]): Promise<void> {
  expect(promises.at(-1)).toBe("end");
  const closed = new Map<number, number>();
  const unlinked = new Set<number>();
  let fsynced = -1;
  let replaced = -1;
  for (const promise of promises) {
    const [kind, i, size] = promise.split(" ");
    if (kind === "fsynced") fsynced = Number(i);
    if (kind === "closed") closed.set(Number(i), Number(size));
    if (kind === "replaced") replaced = Number(i);
    if (kind === "unlinked") unlinked.add(Number(i));
  }
  expect(fsynced).toBeGreaterThan(0);
  expect(replaced).toBeGreaterThan(3);
  expect(unlinked.size).toBeGreaterThan(0);

  const listed = await runOk("find", [".", "-name", "closed-*", "-printf", "%f %s\\n"], { cwd: directory });
  const sizes = new Map(
    listed
      .trim()
      .split("\n")
      .map((line) => line.split(" ") as [string, string]),
  );
  const last = Math.max(...closed.keys());
  for (const [i, size] of closed) {
    // The unlink that was under way may have happened.
    if (!unlinked.has(i) && i !== last - 3) expect(sizes.get(`closed-${i}`), `closed-${i}`).toBe(String(`${i}\n`.length + size));
    if (unlinked.has(i)) expect(sizes.has(`closed-${i}`), `closed-${i}`).toBe(false);
  }
  const wrong = await runOk(
    "bash",
    ["-c", "for f in closed-*; do [ ! -s $f ] || [ closed-$(head -n 1 $f) = $f ] || echo $f; tail -n +2 $f | tr -d x | head -c 1; done"],
    { cwd: directory },
  );
  expect(wrong).toBe("");

  const journal = await runOk("cat", [join(directory, "journal")]);
  expect(journal.length).toBeGreaterThanOrEqual((fsynced + 1) * RECORD_BYTES);
  journal.match(/[\s\S]{1,10}/g)?.forEach((record, i) => {
    expect(`${String(i).padStart(9, "0")}\n`.startsWith(record)).toBe(true);
  });

  const lines = new Set((await runOk("cat", [join(directory, "replaced")])).trim().split("\n"));
  expect(lines.size).toBe(1);
  expect(Number([...lines][0])).toBeGreaterThanOrEqual(replaced);
  expect(Number([...lines][0])).toBeLessThanOrEqual(replaced + 1);
}

test("open files that a killed client had deleted are freed, and --verify finds no corruption", async () => {
  const mount = await TestMount.mount(node, WSYNC);
  const holder = Bun.spawn(
    [
      "python3",
      "-c",
      "import os, time\nf = open('held', 'wb'); f.write(os.urandom(20_000_000)); f.flush(); os.fsync(f.fileno())\nos.unlink('held'); print('ready', flush=True); time.sleep(600)",
    ],
    {
      cwd: mount.path,
      env: cleanEnvironment(),
      stdin: "ignore",
      stdout: "pipe",
    },
  );
  await holder.stdout.getReader().read();
  await mount.kill();
  holder.kill("SIGKILL");
  await holder.exited;
  const again = await TestMount.mount(node);
  expect((await run("stat", [join(again.path, "held")])).status).toBe(1);
  await again.unmount();
  await node.stop();
  const { status, stdout } = await run(KISEKI, ["serve", "--data-dir", node.dataDir, "--verify"]);
  expect(stdout).toContain(" 0 damages");
  expect(status).toBe(0);
});
