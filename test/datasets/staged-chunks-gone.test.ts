/** A staged file outlives its chunks on the node, after another mount has deleted or replaced it, or a key rotation has rewritten it. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { poolOf, stage } from "../support/mount/staging.ts";

afterAll(cleanUp);

const NAMES = ["copied", "deleted", "replaced", "lost", "lost-small", "lost-replaced", "lost-deleted", "written", "cut", "target"];
/** Local copies of the files as they were staged. */
let originals: string;
let node: TestNode;
let other: TestMount;
let mount: TestMount;

/** Runs in the mount that has staged set/. $ORIGINAL and $OTHER are the local copies and another mount. */
const sh = (script: string): Promise<string> =>
  runOk("sh", ["-ec", `cd "$1"; ORIGINAL=$2 OTHER=$3; ${script}`, "sh", mount.path, originals, other.path]);
const filesIn = async (directory: string): Promise<string[]> => (await runOk("find", [directory, "-type", "f"])).trim().split("\n");

beforeAll(async () => {
  originals = tempDirectory("originals-");
  node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=200", "--data-dir", node.dataDir]);
  [other, mount] = await Promise.all([TestMount.mount(node), TestMount.mount(node)]);
  await sh(`for name in ${NAMES.join(" ")}; do head -c 1000000 /dev/urandom > "$ORIGINAL/$name"; done
    truncate -s 100000 "$ORIGINAL/lost-small"; cp -r "$ORIGINAL" "$OTHER/set"; sync "$OTHER"`);
  await stage(poolOf(mount), "/set");
  const chunks = await filesIn(join(node.dataDir, "tenants/t/chunks"));
  await sh(`cd "$OTHER/set"; rm deleted lost-deleted; echo new > replaced; yes | head -c 1000000 > lost-replaced; sync "$OTHER"`);
  const rotate = ["tenant", "rotate", "t", "--rewrite", "--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, rotate, { timeoutMs: 90_000 });
  await until(() => !chunks.some((chunk) => existsSync(chunk)), "the staged chunks to be collected");
});

test.each(["copied", "deleted", "replaced"])("[STAGE-1, STAGE-10] copy_file_range copies the staged content of set/%s", async (name) => {
  const copy = `import os, sys
source, target = os.open(sys.argv[1], os.O_RDONLY), os.open(sys.argv[2], os.O_WRONLY | os.O_CREAT)
while os.copy_file_range(source, target, 1 << 30): pass
os.fsync(target)`;
  await sh(`python3 -c '${copy}' set/${name} ${name}`);
  expect(await sh(`cmp "$ORIGINAL/${name}" "$OTHER/${name}"; cmp "$ORIGINAL/${name}" set/${name}; echo same`)).toBe("same\n");
});

test.each([
  ["written", "printf changed | dd of=$1 bs=1 seek=70000 conv=notrunc status=none; echo more >> $1"],
  ["cut", "truncate -s 500001 $1; fallocate --punch-hole -o 5000 -l 100000 $1"],
  ["target", `python3 -c 'import os, sys; os.copy_file_range(0, os.open(sys.argv[1], os.O_WRONLY), 100000)' $1 < "$(dirname $1)/copied"`],
])("[STAGE-2, STAGE-10] a change of set/%s applies to the rewritten file", async (name, change) => {
  await sh(`change() { ${change}; }; change "$ORIGINAL/${name}"; change set/${name}; sync .`);
  expect(await sh(`cmp "$ORIGINAL/${name}" "$OTHER/set/${name}"; cmp "$ORIGINAL/${name}" set/${name}; echo same`)).toBe("same\n");
});

test("[STAGE-4, STAGE-10] a file that the pool has lost too is read as the node has it now", async () => {
  declareFault();
  for (const file of await filesIn(join(poolOf(mount), "files"))) rmSync(file);
  expect(await sh('cmp "$ORIGINAL/lost" set/lost; cmp "$ORIGINAL/lost-small" set/lost-small; echo same')).toBe("same\n");
  expect(await sh('cmp "$OTHER/set/lost-replaced" set/lost-replaced; echo same')).toBe("same\n");
  const deleted = await run("cat", [join(mount.path, "set/lost-deleted")]);
  expect(deleted).toMatchObject({ status: 1, stdout: "" });
  expect(await stage(poolOf(mount), "/set")).toMatchObject({ state: "complete", files: NAMES.length - 2 });
});
