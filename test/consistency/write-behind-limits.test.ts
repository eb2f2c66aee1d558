/** The limits of write-behind: tenant quotas, existing files, large files, and contention between two mounts. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { allowWarnings, cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

let node: TestNode;
let port = 0;
beforeAll(async () => {
  port = await freePort();
  node = await TestNode.start({ args: ["--http", String(port), "--gc-grace", "1s"] });
});
afterAll(cleanUp);

function python({ path }: TestMount, snippet: string): Promise<string> {
  return runOk("python3", ["-c", `import errno, os\n${snippet}`], { cwd: path, timeoutMs: 120_000 });
}

/** The number of commit round trips that the node has completed. */
async function commitsOf(tenant: string): Promise<number> {
  const metrics = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
  return Number(new RegExp(`_count\\{tenant="${tenant}",operation="commit"\\} (\\d+)`).exec(metrics)?.[1]);
}

async function limit(tenant: string, ...limits: string[]): Promise<{ used: { inodes: number; bytes: number } }> {
  await node.credentials(tenant);
  const where = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  return JSON.parse(await runOk(KISEKI, ["tenant", "limit", tenant, ...limits, "--json", ...where]));
}

/** Writes files of this size until open or write fails; close must never fail. Prints the number of accepted files. */
const FILL = (directory: string, bytes: number) => py`
  os.mkdir("${directory}"); count = 0
  while True:
      try: fd = os.open(f"${directory}/{count}", os.O_CREAT | os.O_WRONLY); written = os.write(fd, os.urandom(${bytes}))
      except OSError as error: assert error.errno == errno.EDQUOT, error; break
      os.close(fd); count += written == ${bytes}
  print(count)
`;

for (const [what, most, bytes] of [
  ["inodes", 6_000, 1],
  ["bytes", 100_000_000, 30_000],
] as const)
  test(`[BUFFER-4] two mounts fill a limit of ${what}: they batch while far from it, the call that reaches it is refused, and earlier calls are kept`, async () => {
    allowWarnings("EDQUOT");
    const tenant = `limited-${what}`;
    await limit(tenant, `--${what}`, String(most));
    const mounts = [await TestMount.mount(node, { tenant }), await TestMount.mount(node, { tenant })];
    const counts = await Promise.all(mounts.map((mount, i) => python(mount, FILL(`d${i}`, bytes))));
    const made = counts.reduce((sum, count) => sum + Number(count), 0);
    for (const mount of mounts) await mount.unmount();
    const used = (await limit(tenant)).used[what];
    expect(used).toBeLessThanOrEqual(most);
    expect(used).toBeGreaterThan(0.95 * most);
    // Without write-behind, each file takes two commits.
    expect(await commitsOf(tenant)).toBeLessThan(made);
    const after = await TestMount.mount(node, { tenant });
    expect(Number(await runOk("sh", ["-c", `find . -type f -size ${bytes}c | wc -l`], { cwd: after.path }))).toBe(made);
    await after.unmount();
  });

test("[BUFFER-3] chmod -R and rm -r of existing files are batched, and another mount sees each change at once", async () => {
  const tenant = "old-tree";
  const maker = await TestMount.mount(node, { tenant });
  await python(maker, 'for d in ("kept", "gone"): os.mkdir(d); [open(f"{d}/{i}", "w").close() for i in range(1_500)]');
  await maker.unmount();
  const [mount, other] = [await TestMount.mount(node, { tenant }), await TestMount.mount(node, { tenant })];
  const before = await commitsOf(tenant);
  await runOk("sh", ["-c", "chmod -R 700 kept && rm -r gone"], { cwd: mount.path });
  expect(await runOk("sh", ["-c", "ls; find kept -type f -perm 700 | wc -l"], { cwd: other.path })).toBe("kept\n1500\n");
  expect((await commitsOf(tenant)) - before).toBeLessThan(100);
  await Promise.all([mount.unmount(), other.unmount()]);
});

test("large files that are overwritten and deleted right after their close leave no chunks behind", async () => {
  const tenant = "large";
  const mount = await TestMount.mount(node, { tenant });
  const churn = py`
    for i in range(60):
        for mode in ("wb", "r+b"):
            with open(f"{os.getpid()}", mode) as file: file.write(os.urandom(100_000))
        os.unlink(f"{os.getpid()}")
  `;
  await Promise.all([1, 2, 3].map(() => python(mount, churn)));
  await until(async () => (await limit(tenant)).used.bytes < 100_000, "all chunks to be collected");
  await mount.unmount();
});

test("two mounts that repeatedly create, rename and delete the same names in the root do not block each other", async () => {
  const tenant = "root-storm";
  const mounts = [await TestMount.mount(node, { tenant }), await TestMount.mount(node, { tenant })];
  const work = py`
    import time
    name = str(os.getpid()); os.path.exists(name)
    time.sleep(max(0, ${Date.now() / 1_000 + 2} - time.time()))
    for _ in range(5):
        with open(f"{name}.new", "x") as file: file.write("x")
        os.rename(f"{name}.new", name); os.unlink(name)
  `;
  await Promise.all(mounts.flatMap((mount) => Array.from({ length: 8 }, () => python(mount, work))));
  for (const mount of mounts) expect(mount.log()).not.toContain("the kernel does not take notifications");
  for (const mount of mounts) await mount.unmount();
});

test("a recall storm of 8 processes on each of two mounts in one directory completes; so does rm -r while another mount lists", async () => {
  const tenant = "storm";
  const [one, other] = [await TestMount.mount(node, { tenant }), await TestMount.mount(node, { tenant })];
  await python(one, 'os.mkdir("d")');
  const work = (name: string) => py`
    for i in range(20):
        with open(f"d/${name}-{i}.new", "x") as file: file.write("${name}")
        os.rename(f"d/${name}-{i}.new", f"d/${name}-{i}")
  `;
  await Promise.all(Array.from({ length: 16 }, (_, i) => python(i % 2 === 0 ? one : other, work(`p${i}`))));
  for (const mount of [one, other])
    expect(await python(mount, 'print(sum(open(f"d/{name}").read() == name.split("-")[0] for name in os.listdir("d")))')).toBe("320\n");
  // Mounts that wait for each other continue after ten seconds, and log this.
  for (const mount of [one, other]) expect(mount.log()).not.toContain("the kernel does not take notifications");
  const listing = python(
    other,
    py`
      before = set(os.listdir("d"))
      while before: now = set(os.listdir("d")); assert now <= before, now - before; before = now
    `,
  );
  expect(await run("sh", ["-c", "rm -r d/*"], { cwd: one.path, timeoutMs: 120_000 })).toMatchObject({ status: 0, stderr: "" });
  await listing;
  await Promise.all([one.unmount(), other.unmount()]);
});
