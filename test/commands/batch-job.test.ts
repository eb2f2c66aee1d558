/** The mounts that an ordinary user with a grant starts in a batch job, whose processes are all killed when its script exits. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { logIn } from "../containers/login.ts";
import { mountArguments } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";

let node: TestNode;
let prepare: string;

beforeAll(async () => {
  node = await TestNode.start();
  const { file } = await issueGrantFile(node, await node.credentials("t"));
  prepare = `echo ${readFileSync(file, "base64")} | base64 -d > /run/grant.json; chmod 600 /run/grant.json; chown user /run/grant.json`;
  await using mount = await TestMount.mount(node);
  await runOk("chmod", ["777", mount.path]);
  await mount.unmount();
});
afterAll(cleanUp);

/** The end of the login's pid namespace kills its processes. */
async function job(script: string): Promise<string> {
  const { status, stdout, stderr } = await logIn(node, `export KISEKI_DATA_ADDR=$NODE KISEKI_CREDENTIALS=/run/grant.json\n${script}`, {
    prepare,
  });
  expect({ status, stderr }).toMatchObject({ status: 0 });
  return stdout;
}

test.each([
  ["background", "SLURM_JOB_ID=7 kiseki mount data"],
  ["foreground", "PBS_JOBID=7.server kiseki mount -f data & until mountpoint -q data; do sleep 0.1; done"],
  ["upgraded", "LSB_JOBID=7 kiseki mount data; kiseki mount --replace data"],
])("[JOB-10] a job's %s mount has stored its closed files and renames when the job is killed", async (name, mount) => {
  await job(`${mount}
    mkdir data/${name}.new; cd data/${name}.new; seq 400000 > large; seq 20000 > medium; echo last > small; mv ../${name}.new ../${name}`);
  const files = ["large", "medium", "small"].map((file) => `kiseki://default/${name}/${file}`);
  const stored = await runOk("sh", ["-c", '"$@" | cksum', "sh", KISEKI, "cat", ...files, ...(await mountArguments(node))]);
  expect(stored).toBe(await runOk("sh", ["-c", "{ seq 400000; seq 20000; echo last; } | cksum"]));
});

test("[JOB-10] kiseki run and a live upgrade keep write-behind in a job, and an option or a configuration file decides", async () => {
  const script = `
    echo 'kiseki cache stats data --json | grep -q "exclusive.:null" && echo wsync || echo write-behind' > mode
    export FLUX_JOB_ID=f7
    kiseki run data -- sh -ec 'sh mode; kiseki mount --replace data > /dev/null; sh mode'
    try() { kiseki mount data "$@" > /dev/null; sh mode; kiseki umount data > /dev/null; }
    try; try -o nowsync
    FLUX_JOB_ID= kiseki mount data > /dev/null; try --replace
    echo 'wsync = false' > .config/kiseki/config.toml; try`;
  const modes = ["write-behind", "write-behind", "wsync", "write-behind", "write-behind", "write-behind"];
  expect((await job(script)).trim().split("\n")).toEqual(modes);
});
