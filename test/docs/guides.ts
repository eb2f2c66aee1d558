/** What the tests must know of a page beyond its commands. A page without an entry runs as it is. machine.sh has the shell functions. */
import type { Guide } from "./run-guide.ts";

/** The pages whose commands another test runs. */
export const OWN_TESTS: Readonly<Record<string, string>> = {
  "docs/start/TUTORIAL.md": "test/docs/tutorial.test.ts",
  "docs/operate/FIRST-CLUSTER.md": "test/packaging/first-cluster.long.test.ts",
  "docs/operate/SLURM-SETUP.md": "test/slurm/setup.test.ts",
  "docs/use/KUBERNETES.md": "test/kubernetes/kubernetes.long.test.ts",
  "docs/use/SLURM.md": "test/slurm/slurm.test.ts",
  "docs/reference/CONFIGURATION.md": "test/commands/configuration.test.ts",
};

const hasLabels = (directory: string) => ({ check: `diff <(seq 1000) ${directory}/labels.csv` });
const hasMetrics = (address: string) => ({ check: `curl -sf ${address}/metrics | grep -q kiseki` });
const hasResults = { check: "diff <(seq 100000) /mnt/data/results.csv" };
const AS_ALICE = "--cert alice.pem --cacert alice.pem";
const isRevoked = (file: string) => ({ check: `is_refused revoked kiseki ls kiseki://default/ --credentials ${file}` });
const NEW_PASSPHRASE = ["secret", "secret"];
const REPEATED = { isRepeated: true };
const IN_PACKAGES = { runBy: "test/packaging/package.test.ts" };
const ON_DEMAND = { runBy: "test/vm/hosts.long.test.ts" };

export const GUIDES: Readonly<Record<string, Guide>> = {
  "README.md": {
    instructions: { "Import a dataset": "create_dataset /nvme/images" },
    commands: {
      "scripts/": { runBy: "test/docs/examples.test.ts" },
      "kiseki sync": {
        check: "kiseki cat kiseki://default/images/labels.csv --data-addr node1:9100 --credentials acme.json | diff <(seq 1000) -",
      },
    },
  },
  "docs/start/INSTALL.md": {
    commands: {
      "apt install": { runBy: "test/packaging/first-cluster.long.test.ts" },
      "npm ": { runBy: "test/packaging/npm-install.long.test.ts" },
      "completion bash": { check: "complete -p kiseki" },
    },
  },
  "docs/use/CACHE.md": {
    commands: {
      "stage /mnt/data/train": hasLabels("/mnt/data/train"),
      "pool_id=$pool": hasLabels("/mnt/data/train"),
    },
  },
  "docs/use/CONFLICTS.md": {
    instructions: { "was suspended with a buffered write": "write_while_suspended" },
    commands: { "kiseki flush /mnt/data": { status: 1 }, "find ": { check: "grep -rqx A /mnt/data/.kiseki/recovered" } },
  },
  "docs/use/CONTAINERS.md": { commands: { "apptainer exec": { runBy: "test/containers/apptainer.long.test.ts" } } },
  "docs/use/DATASETS.md": {
    instructions: {
      "a dataset in `/mnt/lustre/imagenet`": "create_dataset /mnt/lustre/imagenet",
      "a remote from `rclone config` that has the dataset": "start_s3 && rclone copy /mnt/lustre/imagenet s3:BUCKET/imagenet",
      "rclone 1.72 or later": 'PATH=$(dirname "$RCLONE"):$PATH',
    },
    commands: {
      " /nvme/imagenet": { check: "diff -r /mnt/lustre/imagenet /nvme/imagenet" },
      "#SBATCH": { runBy: "test/datasets/sync.test.ts" },
      "rclone serve s3": { until: "reads_through_s3", status: 143 },
    },
    longFrom: "a remote from `rclone config` that has the dataset",
  },
  "docs/use/MOUNT.md": {
    commands: {
      "--foreground": { until: "kiseki status /mnt/data" },
      "-o remount,ro": { check: "! touch /mnt/data/x" },
      "_netdev,nofail": { file: "/etc/fstab", check: "mount /mnt/data && mountpoint /mnt/data && umount /mnt/data" },
      "retry=10000": { file: "/etc/fstab", check: "mount /mnt/data && mountpoint /mnt/data && umount /mnt/data" },
      "x-systemd.automount": ON_DEMAND,
      "/etc/auto.kiseki": ON_DEMAND,
      "-fstype=kiseki": ON_DEMAND,
    },
  },
  "docs/use/SNAPSHOTS.md": {
    instructions: { "With a restic repository": "export RESTIC_REPOSITORY=/srv/restic RESTIC_PASSWORD=test && restic init" },
    commands: {
      "snapshot=v1": hasLabels("/mnt/v1"),
      "cp -a": hasLabels("/mnt/data/train"),
      "snapshot restore": hasLabels("/mnt/data/train"),
      "snapshot hold": { check: "! kiseki snapshot delete /mnt/data v1" },
      "restic backup": { check: "restic dump latest /mnt/data/.kiseki/snapshots/nightly/train/labels.csv | diff <(seq 1000) -" },
    },
  },
  "docs/use/TRASH.md": {
    commands: {
      "--to": { check: "cmp /mnt/data/results/loss.csv /mnt/data/notes.old" },
      "trash empty": { check: 'test -z "$(kiseki trash list /mnt/data --json)"' },
    },
  },
  "docs/operate/CLUSTER.md": {
    instructions: {
      "Stop the drained node": "stop_node",
      "and a chunk store, here": "start_etcd && mkdir /srv/chunks",
      "Stop the node, or": "stop_node",
      "start the other nodes and remount all clients":
        "start_other_nodes cluster.json && kiseki umount /mnt/data && kiseki mount /mnt/data --data-addr n1:9100 && cat /mnt/data/train/* | wc",
    },
    commands: { "cluster status": REPEATED, "serve --verify": REPEATED, "new.json": { runBy: "test/cluster/upkeep.test.ts" } },
    longFrom: "and a chunk store, here",
  },
  "docs/operate/FABRICS.md": {
    instructions: { "Stop its node": "stop_node" },
    commands: { "kiseki mount": { check: "kiseki cache stats /mnt/data | grep 'fabric net'" } },
  },
  "docs/operate/KEYS.md": {
    instructions: {
      "## A member leaves": '. "$REPO/test/docs/keys.sh"',
      "Remove Alice from": "share_with_alice",
      "Alice has a grant": "kiseki policy set key_health_interval_ms=1s --data-dir /srv/kiseki && grant_to alice alice@cn01:job-17",
      "End the administrator's access": "write_marked before && kiseki snapshot create /mnt/data before",
      "Stop the node, and give it": "stop_node && keep_copies",
      "Start the node again": "start_node",
      "A restore of an older backup": "copies_read_nothing_new",
      "encrypts them for one machine": "export SYSTEMD_CREDENTIAL_SECRET=/run/credential.secret && systemd-id128 new > /etc/machine-id",
      "Copy `contrib/audit/log-reads.py`": 'cp "$REPO/contrib/audit/log-reads.py" .',
      "Stop all nodes": "stop_nodes",
      "Start the nodes with it": "start_node && start_other_nodes cluster.json",
    },
    commands: {
      "setfacl -R": { check: "! runuser -u alice ls /mnt/data && ! getfacl -R /mnt/data | grep alice" },
      "--user alice": { check: `${isRevoked("alice.json").check} && ${isRevoked("alice@cn01:job-17.json").check}` },
      "--out acme-2.json": isRevoked("acme.json"),
      "--rewrite": hasLabels("/mnt/data/train"),
      "log-reads.py": { until: "wc /mnt/data/train/labels.csv && grep 'read ./mnt/data/train/labels.csv' /run/screen" },
      "--credentials /etc/kiseki/acme.json": { check: `touch /mnt/data/new && sync /mnt/data && ${hasResults.check}` },
    },
    longFrom: "Stop all nodes",
  },
  "docs/operate/MONITORING.md": {
    instructions: { "Stop the node, and start it with `--http`": "stop_node", "Stop the node again": "stop_node" },
    commands: {
      "kiseki stats": { until: "test $(wc -l < /run/screen) -gt 2" },
      "http=9401": hasMetrics("http://localhost:9401"),
      "--http 9402": hasMetrics("http://localhost:9402"),
      "http_certificate=": hasMetrics(`${AS_ALICE} https://node1:9401`),
      "--http-certificate": hasMetrics(`${AS_ALICE} https://node1:9402`),
      "openssl pkcs12": { types: NEW_PASSPHRASE },
    },
  },
  "docs/operate/MOVING.md": {
    instructions: {
      "a bucket that the `AWS_` variables reach": "start_s3",
      "Stop the node, and switch": "stop_node",
      "and start it": "start_node && kiseki fsck /mnt/data --data",
      "a bucket that all nodes reach": "start_s3",
      "Stop all nodes": "stop_nodes",
      "Replace `cluster.json` by `moved.json`": "mv moved.json cluster.json",
      "Start the nodes": "start_node && start_other_nodes cluster.json",
    },
    commands: { "kiseki fsck": hasResults },
    longFrom: "a bucket that the `AWS_` variables reach",
  },
  "docs/operate/OBJECT-STORES.md": {
    instructions: { "a Ceph pool and a bucket": "start_ceph && start_s3" },
    longFrom: "a Ceph pool and a bucket",
  },
  "docs/operate/OPERATIONS.md": {
    instructions: {
      "To repair, stop the node": "stop_node",
      "After any loss, start the node": "start_node",
      "For all tenants of a single node, stop it": "stop_node",
    },
  },
  "docs/operate/PROJECTS.md": {
    instructions: {
      "a user `alice` in the group `climate`": "groupadd climate && useradd --gid climate alice",
      "a dataset in `/nvme/imagenet`": "create_dataset /nvme/imagenet",
    },
    commands: {
      "out/again.csv": { check: "kiseki cat kiseki://climate/labels.csv kiseki://climate/again.csv | diff <(seq 1000; seq 1000) -" },
      "kiseki mount /mnt/datasets": { check: "runuser -u alice ls /mnt/datasets && ! touch /mnt/datasets/x" },
      "--out issuer.json": { check: "kiseki namespace create by-issuer --owner alice --bytes 1G --credentials issuer.json" },
      "kiseki mount /mnt/all": { check: "touch /mnt/all/climate && ! touch /mnt/all/datasets/x" },
      "--serial": { placeholder: ["7ca8...", "$(kiseki tenant grants acme --ca /srv/kiseki/pki | awk '/alice/ { print $2 }')"] },
    },
  },
  "docs/operate/QUOTAS.md": {
    instructions: {
      "For a user `alice`": "useradd alice",
      "Select old files": "create_dataset /nvme/old && touch -d '1 year ago' /nvme/old/* && kiseki sync /nvme/old kiseki://default/old",
    },
    commands: {
      "kiseki mount": { check: "kiseki quota /mnt/alice | grep -E '100(.0)? GiB'" },
      "-delete": {
        check: `${hasLabels("/mnt/data/old").check} && faketime '32 days' find /mnt/data/old -type f -atime +30 -ctime +30 | grep -q labels`,
      },
    },
  },
  "docs/operate/RECOVERY.md": {
    instructions: {
      "Stop the node, and move what is left of its data directory to `/srv/kiseki.old`": "stop_node && mv /srv/kiseki{,.old}",
      "Then stop it and delete its directory": "stop_node /srv/restored && rm -r /srv/restored",
      "With that id in `$id`":
        'chunk=$(ls -S /srv/kiseki/tenants/acme/chunks/??/* | head -n 1) && id=$(basename "$chunk") && dd if=/dev/zero of="$chunk" bs=64 count=1 conv=notrunc && ! kiseki fsck /mnt/data --data',
      "an unused bucket prefix": "start_s3",
      "A minute after its start": "repeat eval 'rclone ls s3:BUCKET/PREFIX/_kiseki | grep tenant-acme'",
      "If you lose its disk, and have a copy of its `pki` directory":
        "cp -a /srv/new/pki kiseki-pki && stop_node /srv/new && rm -r /srv/new",
      "Stop all nodes, and start an empty etcd": "stop_nodes && start_empty_etcd",
      "move the data directory to `/srv/kiseki.old`": "mv /srv/kiseki{,.old}",
      "start them with empty data directories": "rm -r /srv/b /srv/c && start_other_nodes recovered.json",
      "that has written a [metadata backup]": "repeat eval 'find /srv/chunks/_kiseki | grep tenant-acme'",
      "Start the other nodes with `recovered.json`": "start_other_nodes recovered.json",
      "Remount all clients. Mounts from": "kiseki umount /mnt/data && kiseki mount /mnt/data",
      "Stop any nodes that still run, and empty their data directories": "stop_nodes && rm -r /srv/kiseki /srv/b /srv/c",
    },
    commands: {
      "kiseki mount": hasLabels("/mnt/data/train"),
      "kiseki fsck": hasResults,
      "install -d -o kiseki": IN_PACKAGES,
      "backup.env": IN_PACKAGES,
      "kiseki-backup.": IN_PACKAGES,
      "chown --reference": { check: "kiseki fsck /mnt/data --data" },
    },
    longFrom: "an unused bucket prefix",
  },
  "docs/operate/TENANTS.md": {
    // This shortens the rewrite's wait for running mounts.
    instructions: { "A rotation creates": "kiseki policy set key_health_interval_ms=1s --data-dir /srv/kiseki" },
    commands: {
      "tenant passphrase": { types: NEW_PASSPHRASE, check: "grep -q sealedKek acme.json" },
      "namespace delete": { types: ["photos"] },
      "--serial": { placeholder: ["6a2a...", "$(kiseki tenant list --ca /srv/kiseki/pki | grep -oE '[0-9a-f]{32}' | head -n 1)"] },
      "tenant shred": { types: ["acme"] },
    },
  },
  "docs/operate/TROUBLESHOOTING.md": {
    instructions: {
      "While the job runs": '. "$REPO/test/docs/jobs.sh" && start_slow_job',
      "## A job hangs": "start_blocked_job",
      "## The storage is slow": "start_heavy_job",
      "## Other problems": "stop_jobs",
    },
    commands: {
      "--watch": { until: "grep -A 1 ^JOB /run/screen | grep bob:job-18" },
    },
  },
  "docs/operate/UPGRADES.md": {
    instructions: {
      "Restart the node, for example": "stop_node && start_node",
      "Restart it, which ends the drain": "stop_node && start_node",
    },
    commands: { "--replace --all": hasLabels("/mnt/data/train"), "cluster status": REPEATED, "cluster upgrade": hasResults },
  },
  "docs/internals/DEVELOPING.md": {
    instructions: {
      "restart its node with": `stop_node && node_commands[/srv/kiseki]+=' --log-level trace' && start_node && ln -s $(ls -t /run/node-*.log | head -n 1) /srv/node.log`,
      "Then, in the checkout": 'cd "$REPO" && PATH=$PATH:$REPO/node_modules/.bin',
    },
  },
  "docs/reference/COMPATIBILITY.md": {
    instructions: { "stop the node, and start it once": "stop_node", "stop the old node": "stop_node" },
  },
};
