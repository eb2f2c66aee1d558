/** A node for the tests of kiseki sync, and for each test a namespace and a shell. */
import { symlinkSync } from "node:fs";
import { join } from "node:path";
import { KISEKI, onCleanUp, run, runOk, TestMount, type TestNode, tempDirectory } from "../support/harness.ts";

const TIMEOUT_MS = 120_000;
let count = 0;

/** Scripts run in a new directory. They have kiseki on their PATH, the namespace's location in $NS, and the node's CA in $CA. */
export async function project(node: TestNode, createOptions = "") {
  const [cwd, bin, name] = [tempDirectory("work-"), tempDirectory("bin-"), `p${count++}`];
  symlinkSync(KISEKI, join(bin, "kiseki"));
  const connection = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t"), CA: join(node.dataDir, "pki") };
  const env = { ...connection, PATH: `${bin}:${process.env.PATH}`, NS: `kiseki://${name}`, LC_ALL: "C" };
  const options = { cwd, env, timeoutMs: TIMEOUT_MS };
  const sh = (script: string) => runOk("bash", ["-ec", script], options);
  await sh(`kiseki namespace create ${name} ${createOptions}`);
  return {
    cwd,
    name,
    sh,
    /** The exit status, and standard error. */
    failure: (script: string) => run("bash", ["-ec", script], options).then(({ status, stderr }) => `${status} ${stderr}`),
    /** Mounts the namespace, and links `alias` to that. */
    mount: async (alias: string, mountOptions = "rw", more: Parameters<typeof TestMount.mount>[1] = {}) => {
      const mount = await TestMount.mount(node, { namespace: name, args: ["-o", mountOptions], ...more });
      symlinkSync(mount.path, join(cwd, alias));
      return mount;
    },
    /** Runs mount(8) with these arguments on a new directory. */
    mountOther: async (path: string, args: string) => {
      const unmount = () => void Bun.spawnSync(["umount", "-l", join(cwd, path)]);
      onCleanUp({ end: unmount, endNow: unmount });
      await sh(`mkdir -p ${path}; mount ${args} ${path}`);
    },
  };
}
