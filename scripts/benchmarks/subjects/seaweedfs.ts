/** SeaweedFS with a master, a volume server and a filer in one process. Its mounts encrypt each chunk, and the filer stores the keys. */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { freePort } from "#test/support/free-port.ts";
import { onCleanUp, run, tempDirectory } from "#test/support/harness.ts";
import type { Filesystem, MountOptions, Subject } from "../harness/scenario.ts";
import { seaweedBinary } from "../harness/tools.ts";
import { shell } from "../harness/workload.ts";
import { memoryDirectory, startDaemon } from "./daemon.ts";
import { mountPeer, type NetworkSetup, openToUser } from "./peers.ts";
import { behindSlowLink } from "./slow-link.ts";

/** Without peers, the master needs no election. By default, the volume server waits for 10 s before it stops. */
const SERVER_OPTIONS = `-ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -volume.preStopSeconds=0
  -filer -filer.encryptVolumeData`.split(/\s+/);
/** The chunk cache in the rows that read kiseki's L2. It is divided by the size of chunks, and each part must hold a file of 1 GiB. */
const DISK_CACHE_MIB = 8_192;

interface Setup extends NetworkSetup {
  /** Whether several mounts use the same files. They then have no writeback cache, with which close(2) does not wait for the upload. */
  readonly isShared?: boolean;
}

/** Reserves the ports of one server, and returns them with their options. */
async function portsOf(server: string): Promise<{ http: number; grpc: number; options: string[] }> {
  const [http, grpc] = [await freePort(), await freePort()];
  // No option moves this socket, and the server may leave it behind.
  const removeSocket = (): void => rmSync(`/tmp/seaweedfs-${server}-grpc-${grpc}.sock`, { force: true });
  onCleanUp({ end: removeSocket, endNow: removeSocket });
  return { http, grpc, options: [`-${server}.port=${http}`, `-${server}.port.grpc=${grpc}`] };
}

/** Returns the filer's address for a mount, and the ports of all servers. */
async function startServers(weed: string): Promise<{ filerAddress: string; ports: number[] }> {
  const home = tempDirectory("seaweedfs-");
  const filer = await portsOf("filer");
  const all = [filer, await portsOf("master"), await portsOf("volume")];
  const paths = [`-dir=${home}`, `-filer.localSocket=${join(home, "filer.sock")}`];
  const server = startDaemon([weed, "-logtostderr", "server", ...SERVER_OPTIONS, ...paths, ...all.flatMap(({ options }) => options)]);
  // An upload succeeds once all three servers are ready.
  const upload = ["--silent", "--fail", "--noproxy", "*", "--form", "file=@-", `http://127.0.0.1:${filer.http}/first`];
  await until(async () => server.isRunning() && (await run("curl", upload, { stdin: "first" })).status === 0, "SeaweedFS to store a file");
  return { filerAddress: `127.0.0.1:${filer.http}.${filer.grpc}`, ports: all.flatMap(({ http, grpc }) => [http, grpc]) };
}

export function seaweedFs({ asUser = false, hasSlowLink = false, isShared = false }: Setup = {}): Subject {
  const start = async (): Promise<Filesystem> => {
    const weed = await seaweedBinary();
    const { filerAddress, ports } = await startServers(weed);
    const inNetwork = hasSlowLink ? await behindSlowLink(ports) : [];
    const mountClient = async (): Promise<Filesystem> => {
      const [disk, memory] = [tempDirectory("seaweedfs-client-"), memoryDirectory()];
      const command = (path: string, { cacheOnDisk = false }: MountOptions): string[] => {
        const cache = join(cacheOnDisk ? disk : memory, "cache");
        rmSync(cache, { recursive: true, force: true });
        const caching = [`-cacheDir=${cache}`, ...(cacheOnDisk ? [`-cacheCapacityMB=${DISK_CACHE_MIB}`] : [])];
        const paths = [`-dir=${path}`, `-localSocket=${join(disk, "mount.sock")}`];
        return [
          ...inNetwork,
          weed,
          "-logtostderr",
          "mount",
          `-filer=${filerAddress}`,
          ...paths,
          ...caching,
          `-writebackCache=${!isShared}`,
        ];
      };
      return { ...(await mountPeer(command)), another: mountClient };
    };
    const filesystem = await mountClient();
    // If the first uploads of a new filer's mounts are concurrent, they fail. An upload over HTTP does not prevent that.
    await shell('echo first > "$1"; sync "$1"; rm "$1"', join(filesystem.path, "first-of-mount"));
    return asUser ? openToUser(filesystem) : filesystem;
  };
  return { name: "SeaweedFS", isKiseki: false, start };
}
