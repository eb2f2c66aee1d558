/** A scratch machine with a node, the tenant acme, and the links for mount(8) and umount(8). */
import { Machine } from "../docs/machine.ts";
import { KISEKI } from "../support/harness.ts";

export const MOUNT = "mount -t kiseki node1:9100/acme /mnt/data";
export const IS_MOUNTED = "grep -q ' /mnt/data ' /proc/mounts";
export const HAS_PROCESS = "pgrep -f 'mount-process /mnt/data'";
export const KILL_MOUNT = `kill -KILL $(pgrep -f 'mount-keeper /mnt/data') $(${HAS_PROCESS}) && repeat eval '! stat -f /mnt/data'`;
/** Leaves a closed file in the mount that the frozen node lacks. */
export const writeUnflushed = (name: string): string =>
  `mkdir /mnt/data/${name} && echo first > /mnt/data/${name}/a && signal_node STOP && echo last > /mnt/data/${name}/b`;

/** The user can mount only after admitUser(). */
export const AS_USER = "setpriv --reuid nobody --regid nogroup --clear-groups env HOME=/run/home TMPDIR=/run/home";
export const MOUNT_AS_USER = `${AS_USER} kiseki mount /mnt/data --credentials /run/home/acme.json --cache-dir /run/home/cache`;

export async function installedMachine(): Promise<Machine> {
  const machine = await Machine.start();
  await machine.run(`signal_node() { kill -$1 "\${node_pids[/srv/kiseki]}"; }
    export KISEKI_DATA_ADDR=node1:9100 KISEKI_TENANT=acme
    touch /usr/local/bin/kiseki && mount --bind ${KISEKI} /usr/local/bin/kiseki && mkdir /mnt/data /etc/kiseki &&
    ln -s /usr/local/bin/kiseki /sbin/mount.kiseki && ln -s /usr/local/bin/kiseki /sbin/umount.fuse.kiseki &&
    serve kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --chunk-servers 0 &&
    kiseki tenant create acme --ca /srv/kiseki/pki --out /etc/kiseki/acme.json`);
  return machine;
}

export async function admitUser(machine: Machine): Promise<void> {
  await machine.run(`mknod -m 666 /run/fuse c 10 229 && mount --bind /run/fuse /dev/fuse && install -d -o nobody /run/home /mnt/data &&
    install -m 600 -o nobody /etc/kiseki/acme.json /run/home && kiseki run /mnt/data -- chmod 777 /mnt/data`);
}
