/** Takes the screenshots of the dashboards, while a training job reads its dataset and writes checkpoints. Run by scripts/screenshots. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { TestCluster } from "#test/support/cluster/test-cluster.ts";
import { freePort } from "#test/support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "#test/support/harness.ts";
import { BrowserPage } from "#test/support/monitoring/browser.ts";
import { dropKernelCache } from "#test/support/mount/kernel-cache.ts";
import { onDataset, onFile, shell } from "./benchmarks/harness/workload.ts";

const PICTURES = join(import.meta.dir, "../docs/pictures");
const TENANT = "acme";
const WIDTH = 1_180;
/** The charts show at least a minute. */
const JOB_MS = 62_000;
const LOADERS = 4;
/** Pictures as in ImageNet. They exceed L1 and L2, so the node serves some in every epoch. */
const DATASET = { seed: 0, files: 12_000, fileBytes: 110_000, filesPerDirectory: 1_000 };
const L2_MAX = "512M";
const CHECKPOINT_BYTES = 64 * MIB;
/** The charts' newest values then cover only reads. */
const INTO_EPOCH_MS = 4_000;

async function mountWithDataset(node: Pick<TestNode, "addr" | "credentials">, port: number): Promise<TestMount> {
  const mount = await TestMount.mount(node, { tenant: TENANT, path: "/mnt/data", args: ["-o", `http=${port},cache_l2_max=${L2_MAX}`] });
  await onDataset("create", { ...DATASET, path: join(mount.path, "train") }, LOADERS);
  await dropKernelCache(mount);
  return mount;
}

/** Ends within an epoch, so that the newest values are those of a running job. */
async function train({ path }: TestMount, takePictures: () => Promise<void>): Promise<void> {
  const epoch = (): Promise<number> => onDataset("epoch", { ...DATASET, path: join(path, "train") }, LOADERS);
  const endMs = performance.now() + JOB_MS;
  for (let count = 1; performance.now() < endMs; count++) {
    await epoch();
    await onFile("write", { path: join(path, `checkpoint-${count}`), seed: count, bytes: CHECKPOINT_BYTES });
    await shell('rm -f "$1"', join(path, `checkpoint-${count - 1}`));
    // As if the dataset were larger than the machine's memory.
    await dropKernelCache({ path });
  }
  await Promise.all([epoch(), Bun.sleep(INTO_EPOCH_MS).then(takePictures)]);
}

function dashboard(port: number, height: number): Promise<BrowserPage> {
  return BrowserPage.open(`http://127.0.0.1:${port}/`, { width: WIDTH, height });
}

async function pictureSingleNode(): Promise<void> {
  const [nodePort, mountPort] = [await freePort(), await freePort()];
  const node = await TestNode.start({ args: ["--http", String(nodePort)] });
  const admin = ["--data-addr", node.addr, "--credentials", await node.credentials(TENANT), "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["namespace", "create", "climate", "--bytes", "10T", "--inodes", "2M", ...admin]);
  await runOk(KISEKI, ["namespace", "create", "genomics", "--bytes", "50T", "--inodes", "5M", ...admin]);
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", tempDirectory("backup-")]);
  const mount = await mountWithDataset(node, mountPort);
  const [ofMount, ofNode] = [await dashboard(mountPort, 834), await dashboard(nodePort, 1_245)];
  await ofNode.prefer("dark");
  await train(mount, async () => {
    await ofMount.picture(join(PICTURES, "page-mount.png"));
    await ofNode.picture(join(PICTURES, "page-node.png"));
  });
}

async function pictureFailover(): Promise<void> {
  const ports = new Map<string, number>();
  for (const name of ["a", "b", "c"]) ports.set(name, await freePort());
  const cluster = await TestCluster.start({ etcd: { members: 3 }, serve: (name) => ["--http", String(ports.get(name))] });
  await runOk(KISEKI, ["backup", "--cluster", cluster.file, "--data-dir", cluster.node("a").dataDir, "--to", tempDirectory("backup-")]);
  const mount = await mountWithDataset(cluster, await freePort());
  await cluster.node(await cluster.owner(TENANT)).kill();
  await shell('touch "$1/failover" && sync -d "$1"', mount.path);
  const page = await dashboard(ports.get(await cluster.owner(TENANT)) ?? 0, 1_720);
  await train(mount, () => page.picture(join(PICTURES, "page-cluster.png")));
}

await pictureSingleNode().finally(cleanUp);
await pictureFailover().finally(cleanUp);
// Stopping a test's node leaves a timer behind.
process.exit();
