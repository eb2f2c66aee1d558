/**
 * Runs every example of the README and docs verbatim, with its own paths, names and port. They run in private mount and network namespaces,
 * where the directories that they name are empty. An example that is not listed here fails the test, and so does a line of a console
 * block that its command does not print.
 */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { appendFileSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { FORGET_MOUNTS } from "../support/mount/test-mount.ts";
import { cleanUp, KISEKI, onCleanUp, tempDirectory } from "../support/resources.ts";
import { run } from "../support/run.ts";
import { linesNotPrinted, stepsOf } from "./console-blocks.ts";
import { quickstartInOwnCheckout } from "./own-checkout.ts";

setDefaultTimeout(600_000);
afterAll(cleanUp);

const REPO = join(import.meta.dir, "../..");
/** test/kubernetes and tutorial.test.ts run all commands of these. */
const RUN_ELSEWHERE = ["docs/use/KUBERNETES.md", "docs/start/TUTORIAL.md"];
const DOCUMENTS = [
  "README.md",
  ...readdirSync(join(REPO, "docs"), { encoding: "utf8", recursive: true }).flatMap((name) =>
    name.endsWith(".md") ? [`docs/${name}`] : [],
  ),
].filter((path) => !RUN_ELSEWHERE.includes(path));
const PAGES = DOCUMENTS.map((path) => readFileSync(join(REPO, path), "utf8"));
const STEPS = PAGES.flatMap(stepsOf);
/** A file that gets each command with its whole output, from which to copy into a page. */
const TRANSCRIPT = process.env.KISEKI_TEST_TRANSCRIPT;
const COMMAND_TIMEOUT_MS = 60_000;

interface How {
  /** Run before and after, by the same shell; must succeed. */
  readonly before?: string;
  readonly after?: string;
  /** Input typed on its terminal, one line a second. */
  readonly types?: readonly string[];
  /** For a command that keeps running. Once this check succeeds, the command gets SIGTERM and must exit with 0. */
  readonly until?: string;
  /** For a placeholder in the example: a pattern, and the shell words that replace it. */
  readonly instead?: readonly [string, string];
  /** Not a command: a line of /etc/fstab. */
  readonly isFstab?: boolean;
}

const PLAIN: How = {};
const LISTENS = "(exec 3<>/dev/tcp/127.0.0.1/9100) 2>/dev/null";
const UMOUNT = "kiseki umount /mnt/data";
const NEW_TENANT =
  "stop_node; rm -rf /srv/kiseki acme.json; start_node; kiseki tenant create acme --ca /srv/kiseki/pki --out acme.json; cp acme.json /etc/kiseki/";
const MOUNTED =
  "kiseki mount /mnt/data --cache-dir /nvme/kiseki --data-addr node1:9100 --tenant acme; create_dataset /mnt/data/train; sync /mnt/data";
const NO_POLICY = "rm -f /srv/kiseki/policy.json; sleep 1";

/** In execution order. The text matches the document's, up to a comment. */
const EXAMPLES: readonly (readonly [string, How])[] = [
  ["kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100", { until: LISTENS }],
  ["kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --rewrite-metadata", { until: LISTENS }],
  ["kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --restored", { until: LISTENS, after: "start_node" }],
  ["kiseki tenant create acme --ca /srv/kiseki/pki --out acme.json", { after: "cp acme.json /etc/kiseki/" }],
  [
    "kiseki tenant create acme --ca /srv/kiseki/pki --out acme.json --passphrase",
    {
      before: "mv acme.json credentials; mv /srv/kiseki/pki/tenants/acme.json record",
      types: ["secret", "secret"],
      after: "grep -q sealedKek acme.json; mv credentials acme.json; mv record /srv/kiseki/pki/tenants/acme.json",
    },
  ],
  ["kiseki tenant list --ca /srv/kiseki/pki", PLAIN],
  ["kiseki tenant renew acme --ca /srv/kiseki/pki --credentials acme.json", { after: "cp acme.json /etc/kiseki/" }],
  ["kiseki tenant revoke acme --ca /srv/kiseki/pki --serial 5c3f...", { instead: ["5c3f...", "$(earlier_serial)"] }],
  [
    "kiseki tenant rotate acme --data-addr node1:9100 --credentials acme.json",
    { before: `kiseki policy set key_health_interval_ms=1000 --data-dir /srv/kiseki; ${MOUNTED}` },
  ],
  ["kiseki tenant rotate acme --data-addr node1:9100 --credentials acme.json --rewrite --rate 50M", { after: `${UMOUNT}; ${NO_POLICY}` }],
  [
    "kiseki tenant passphrase acme.json",
    { types: ["secret", "secret"], after: "grep -q sealedKek acme.json; cp /etc/kiseki/acme.json acme.json" },
  ],
  ["kiseki tenant limit acme --bytes 10T --inodes 50M --namespaces 100 --data-dir /srv/kiseki", PLAIN],
  ["kiseki tenant limit acme --data-addr node1:9100 --ca /srv/kiseki/pki", PLAIN],
  ["kiseki namespace create photos --data-addr node1:9100 --credentials acme.json", PLAIN],
  ["kiseki namespace list --data-addr node1:9100 --credentials acme.json", PLAIN],
  [
    "kiseki namespace rename photos pictures --data-addr node1:9100 --credentials acme.json",
    { after: "kiseki namespace rename pictures photos --data-addr node1:9100 --credentials acme.json" },
  ],
  [
    "kiseki namespace delete photos --data-addr node1:9100 --credentials acme.json",
    {
      before: "kiseki mount /mnt/all --data-addr node1:9100 --tenant acme --namespace photos; touch /mnt/all/x; kiseki umount /mnt/all",
      types: ["photos"],
    },
  ],
  ["kiseki namespace undelete photos --data-addr node1:9100 --credentials acme.json", PLAIN],
  ["kiseki gc --data-addr node1:9100 --credentials acme.json --dry-run", PLAIN],
  ["kiseki gc --data-dir /srv/kiseki", { before: "stop_node", after: "start_node" }],
  ["kiseki gc --data-dir /srv/kiseki --force", PLAIN],
  ["kiseki gc --data-dir /srv/kiseki --take-store", PLAIN],
  ["kiseki backup --data-dir /srv/kiseki --to /mnt/backup/kiseki --keep 14", PLAIN],
  ["kiseki restore --from /mnt/backup/kiseki --check", PLAIN],
  ["kiseki restore --from /mnt/backup/kiseki --list", PLAIN],
  ["kiseki restore --from /mnt/backup/kiseki --data-dir /srv/kiseki", { before: "stop_node; rm -rf /srv/kiseki", after: "start_node" }],
  [
    "kiseki restore --from /mnt/backup/kiseki --data-dir /srv/kiseki --revocations-from /srv/kiseki.old",
    { before: "stop_node; mv /srv/kiseki /srv/kiseki.old", after: "start_node" },
  ],
  ["kiseki restore --from /mnt/backup/kiseki --data-dir /srv/restored --tenant acme --namespace default", PLAIN],
  ["kiseki serve --data-dir /srv/restored --listen 0.0.0.0:9101", { until: LISTENS.replace("9100", "9101") }],
  ["kiseki migrate --data-addr node1:9100 --credentials acme.json", PLAIN],
  ["kiseki mount /mnt/data --data-addr node1:9100 --tenant acme --credentials acme.json", { after: UMOUNT }],
  [
    "kiseki mount /mnt/all --data-addr node1:9100 --tenant acme --namespace all",
    { after: "test -d /mnt/all/photos; kiseki umount /mnt/all" },
  ],
  ["kiseki mount /mnt/data --data-addr node1:9100 --tenant acme --foreground", { until: "mountpoint -q /mnt/data && sleep 1" }],
  ["kiseki umount /mnt/data", { before: MOUNTED }],
  ["kiseki --version", PLAIN],
  ["kiseki status", { before: MOUNTED }],
  ["kiseki stats /mnt/data", { until: "sleep 3" }],
  ["kiseki profile /mnt/data", PLAIN],
  ["kiseki info /mnt/data/file", { before: "head -c 10M /dev/urandom > /mnt/data/file; sync /mnt/data/file" }],
  ["kiseki du -h -d 1 /mnt/data", PLAIN],
  ["kiseki du --by-owner -h /mnt/data", PLAIN],
  ["kiseki du --physical -h /mnt/data", PLAIN],
  ["kiseki compact /mnt/data", PLAIN],
  ["kiseki quota /mnt/data", PLAIN],
  ["kiseki clients --data-addr node1:9100 --credentials acme.json", { after: UMOUNT }],
  ["kiseki mount /mnt/data --data-addr node1:9100 --tenant acme -o http=9401", { after: `${LISTENS.replace("9100", "9401")}; ${UMOUNT}` }],
  [
    "kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --http 9402",
    { before: "stop_node", until: LISTENS.replace("9100", "9402"), after: "start_node" },
  ],
  ["kiseki certificate page node1 10.0.0.5 --ca /srv/kiseki/pki --out page.pem", PLAIN],
  ["kiseki certificate operator alice --ca /srv/kiseki/pki --out alice.pem", PLAIN],
  [
    "kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --http 0.0.0.0:9402 --http-certificate page.pem",
    { before: "stop_node", until: LISTENS.replace("9100", "9402"), after: "start_node" },
  ],
  [
    "kiseki mount /mnt/data --data-addr node1:9100 --tenant acme -o http=0.0.0.0:9401,http_certificate=page.pem",
    { after: `curl -sf --cert alice.pem --cacert alice.pem https://node1:9401/metrics | grep -q kiseki; ${UMOUNT}` },
  ],
  ["openssl pkcs12 -export -in alice.pem -out alice.p12", { types: ["secret", "secret"] }],
  ["kiseki mount /mnt/data --cache-mode pinned --cache-dir /nvme/kiseki --cache-l2-max 500G --data-addr node1:9100 --tenant acme", PLAIN],
  ["kiseki stage --dataset /train --cache-dir /nvme/kiseki", { after: "diff <(seq 1000) /mnt/data/train/labels.csv" }],
  ["kiseki cache stats /mnt/data", { before: "cat /mnt/data/train/* > /dev/null" }],
  ["kiseki fsck /mnt/data --data", PLAIN],
  ["kiseki warmup /mnt/data/train", PLAIN],
  ["kiseki doctor", PLAIN],
  ["kiseki bench /mnt/data", PLAIN],
  ["kiseki debug /mnt/data", { after: UMOUNT }],
  ["kiseki scrub --cache-dir /nvme/kiseki", PLAIN],
  [
    "kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 --transports libfabric:net",
    { before: "stop_node", until: LISTENS, after: "start_node --transports libfabric:net" },
  ],
  ["kiseki transports --data-addr node1:9100 --tenant acme", PLAIN],
  [
    "kiseki mount /mnt/data --data-addr node1:9100 --tenant acme -o transport=libfabric:net",
    { after: `kiseki cache stats /mnt/data | grep "fabric net"; ${UMOUNT}; stop_node; start_node` },
  ],
  ["source <(kiseki completion bash)", { after: "complete -p kiseki" }],
  ["install -m 755 dist/kiseki /usr/local/bin/kiseki", PLAIN],
  ["ln -s /usr/local/bin/kiseki /sbin/mount.kiseki", PLAIN],
  ["ln -s /usr/local/bin/kiseki /sbin/mount.fuse.kiseki", PLAIN],
  [
    "mount -t kiseki node1:9100/acme/default /mnt/data -o credentials=/etc/kiseki/acme.json",
    { after: "mount -o remount,ro /mnt/data; ! touch /mnt/data/x 2>/dev/null; umount /mnt/data" },
  ],
  ["node1:9100/acme/default  /mnt/data  kiseki  _netdev,nofail,credentials=/etc/kiseki/acme.json  0  0", { isFstab: true }],
  [
    "kiseki sync /nvme/imagenet kiseki://default/imagenet --data-addr node1:9100 --credentials acme.json",
    {
      before: "create_dataset /nvme/imagenet",
      after:
        "kiseki cat kiseki://default/imagenet/labels.csv --data-addr node1:9100 --credentials acme.json | cmp - /nvme/imagenet/labels.csv",
    },
  ],
  [
    "kiseki sync /nvme/imagenet kiseki://default/imagenet --data-addr node1:9100 --credentials acme.json --delete --dry-run",
    { before: "rm /nvme/imagenet/17.jpg; echo 1001 >> /nvme/imagenet/labels.csv", after: "rm -r /nvme/imagenet" },
  ],
  // docs/use/SNAPSHOTS.md
  ["kiseki snapshot create /mnt/data v1", { before: MOUNTED }],
  ["kiseki snapshot list /mnt/data", PLAIN],
  [
    "kiseki mount /mnt/v1 --data-addr node1:9100 --tenant acme -o snapshot=v1,subdir=/train",
    { before: "mkdir /mnt/v1; rm /mnt/data/train/labels.csv", after: "diff <(seq 1000) /mnt/v1/labels.csv; kiseki umount /mnt/v1" },
  ],
  ["ls /mnt/data/.kiseki/snapshots", PLAIN],
  ["cp -a /mnt/data/.kiseki/snapshots/v1/train/. /mnt/data/train", { after: "diff <(seq 1000) /mnt/data/train/labels.csv" }],
  [
    "kiseki snapshot diff /mnt/data v1",
    { before: "(cd /mnt/data/train; rm 17.jpg; echo 1001 >> labels.csv; echo todo > notes.txt; mv 3.jpg cat.jpg)" },
  ],
  ["kiseki snapshot restore /mnt/data/train v1", { after: "diff <(seq 1000) /mnt/data/train/labels.csv" }],
  ["kiseki snapshot create v2 --namespace default --data-addr node1:9100 --tenant acme", PLAIN],
  [
    "kiseki snapshot restore kiseki://default/train v2 --data-addr node1:9100 --tenant acme",
    { before: "rm -r /mnt/data/train", after: "diff <(seq 1000) /mnt/data/train/labels.csv" },
  ],
  ["kiseki snapshot hold /mnt/data v1 --tag paper-2026", { after: "! kiseki snapshot delete /mnt/data v1" }],
  ["kiseki snapshot release /mnt/data v1 --tag paper-2026", PLAIN],
  ["kiseki snapshot delete /mnt/data v1", PLAIN],
  ["kiseki snapshot create /mnt/data nightly", PLAIN],
  [
    "restic backup /mnt/data/.kiseki/snapshots/nightly",
    {
      before: "export RESTIC_REPOSITORY=/srv/restic RESTIC_CACHE_DIR=/srv/restic-cache RESTIC_PASSWORD=test; restic init",
      after: "restic dump latest /mnt/data/.kiseki/snapshots/nightly/train/labels.csv | diff <(seq 1000) -",
    },
  ],
  ["kiseki snapshot delete /mnt/data nightly", PLAIN],
  ["kiseki snapshot create /mnt/data --prefix daily- --keep 7", { after: UMOUNT }],
  // docs/use/CACHE.md
  ["kiseki scrub", PLAIN],
  ["kiseki policy set max_cache_bytes=100G metadata_ttl_ms=1s --data-dir /srv/kiseki", PLAIN],
  ["kiseki policy set allowed_modes=organic,bypass --data-dir /srv/kiseki --tenant acme", PLAIN],
  ["kiseki policy set cache_enabled=false --data-dir /srv/kiseki --tenant acme --namespace photos --workload preview", PLAIN],
  ["kiseki policy unset allowed_modes --data-dir /srv/kiseki --tenant acme", PLAIN],
  ["kiseki policy show-effective --data-dir /srv/kiseki --tenant acme --namespace photos", { after: NO_POLICY }],
  ["kiseki stage --dataset /train", { before: MOUNTED.replace(" --cache-dir /nvme/kiseki", "") }],
  ["kiseki stage --status", PLAIN],
  ["kiseki stage --release /train", PLAIN],
  ["kiseki cache stats", PLAIN],
  ["kiseki cache stats /mnt/data --watch", { until: "sleep 3" }],
  ["kiseki cache wipe /mnt/data", { after: UMOUNT }],
  ["pool=$(kiseki stage --dataset /train --daemon --timeout 10m --data-addr node1:9100 --tenant acme)", PLAIN],
  [
    "kiseki mount /mnt/data -o pool_id=$pool --data-addr node1:9100 --tenant acme",
    { after: `diff <(seq 1000) /mnt/data/train/labels.csv; ${UMOUNT}` },
  ],
  // docs/operate/PROJECTS.md, QUOTAS.md and docs/use/TRASH.md
  ["kiseki namespace create datasets --data-addr node1:9100 --credentials acme.json", PLAIN],
  [
    "kiseki namespace create climate --owner alice:climate --mode 2770 --bytes 5T --data-addr node1:9100 --credentials acme.json --ca /srv/kiseki/pki",
    { instead: ["alice:climate", "daemon:users"] },
  ],
  [
    "kiseki tenant grant acme --ca /srv/kiseki/pki --credentials acme.json --namespace datasets --read-only --expires 48h --out job.json",
    PLAIN,
  ],
  [
    "kiseki tenant grant acme --ca /srv/kiseki/pki --credentials acme.json --namespace datasets:ro,climate:rw --expires 30d --label alice --out alice.json",
    PLAIN,
  ],
  [
    "kiseki mount /mnt/all --data-addr node1:9100 --credentials alice.json",
    { after: "touch /mnt/all/climate/x; ! touch /mnt/all/datasets/x; kiseki umount /mnt/all" },
  ],
  ["kiseki tenant grants acme --ca /srv/kiseki/pki", PLAIN],
  ["kiseki tenant revoke acme --ca /srv/kiseki/pki --serial 7ca8...", { instead: ["7ca8...", "$(newest_grant)"] }],
  ["kiseki tenant limit acme --namespace climate --bytes 10T --inodes 5M --data-addr node1:9100 --ca /srv/kiseki/pki", PLAIN],
  ["kiseki tenant issuer acme --ca /srv/kiseki/pki --credentials acme.json --label slurm --out issuer.json", PLAIN],
  ["kiseki tenant grant acme --data-addr node1:9100 --credentials issuer.json --namespace climate --expires 2h --out run.json", PLAIN],
  ["kiseki tenant grants acme --data-addr node1:9100 --credentials issuer.json", PLAIN],
  [
    "kiseki tenant revoke acme --data-addr node1:9100 --credentials issuer.json --serial 7ca8...",
    { instead: ["7ca8...", "$(newest_grant)"] },
  ],
  ["kiseki tenant limit acme --data-addr node1:9100 --credentials issuer.json --namespace climate --bytes 20T", PLAIN],
  [
    "kiseki mount /mnt/data --data-addr node1:9100 --tenant acme -o allow_other,acl,trash_days=7",
    { after: "(cd /mnt/data; mkdir results; echo 1 | tee results/loss.csv notes.txt; rm -r results notes.txt)" },
  ],
  ["kiseki trash list /mnt/data", PLAIN],
  ["kiseki trash restore /mnt/data/results --since 1h", PLAIN],
  [
    "kiseki trash restore /mnt/data/notes.txt --to /mnt/data/notes.old",
    { after: "cmp /mnt/data/results/loss.csv /mnt/data/notes.old; rm -r /mnt/data/results" },
  ],
  ["kiseki trash empty /mnt/data/results", { after: `test -z "$(kiseki trash list /mnt/data --json)"; ${UMOUNT}` }],
  // Shredding a tenant.
  ["kiseki tenant shred acme --data-addr node1:9100 --ca /srv/kiseki/pki", { types: ["acme"] }],
  ["kiseki tenant shred acme --data-addr node1:9100 --credentials acme.json", { before: NEW_TENANT, types: ["acme"], after: "stop_node" }],
  // A cluster of three nodes.
  [
    "kiseki mount /mnt/data --data-addr n1:9100,n2:9100,n3:9100 --tenant acme",
    {
      before: "start_cluster; rm /etc/kiseki/acme.json; kiseki tenant create acme --ca /srv/a/pki --out /etc/kiseki/acme.json",
      after: `touch /mnt/data/x; ${UMOUNT}`,
    },
  ],
  ["kiseki cluster status --cluster cluster.json", { before: "await_cluster" }],
  ["kiseki cluster drain a --cluster cluster.json", PLAIN],
  ["kiseki cluster upgrade --cluster cluster.json --dry-run", PLAIN],
  ["kiseki cluster upgrade --cluster cluster.json", PLAIN],
];

/** Lines that are formatted like examples but are not run here, each with the reason. */
const OTHERS: readonly (readonly [RegExp, string])[] = [
  [/^(scripts\/|with --cache)/, "quickstart is run below, scripts/test is what runs this; benchmarks take minutes and are run by hand"],
  [/^(ffi\/|src\/|scripts\/ test\/)/, "where things are"],
  [/ new\.json/, "needs an etcd with TLS: test/cluster/upkeep.test.ts reads these lines"],
  [/^kiseki cluster | --cluster /, "needs etcd and several nodes: test/cluster/cluster.test.ts"],
  [/^kiseki (ls|cat) | -- rclone /, "needs an imported dataset: test/stores/rclone.test.ts reads these lines"],
  [/^kiseki (move-chunks|restore .* --chunks) /, "needs an object store: test/recovery/move-chunks.test.ts"],
  [/^kiseki restore --in-place /, "needs an object store: test/recovery/single-node.test.ts"],
  [/ --chunks (s3|rados):/, "needs an object store: test/stores/object-stores.test.ts"],
  [/^(systemctl restart kiseki-node|kiseki mount --replace --all)$/, "an update: test/packaging/package.test.ts has the package do both"],
  [/^unshare -Urm |apptainer exec /, "needs an ordinary user: test/containers reads it from the document"],
  [/x-systemd\.automount|\/etc\/auto\.kiseki|-fstype=kiseki/, "needs autofs in the kernel: test/vm/hosts.long.test.ts reads these lines"],
  [/^# \/etc\/fstab$/, "a heading"],
];

/** The example in a line of a document, without its comment; null: none. */
function exampleIn(line: string): string | null {
  if (!/^ {4,}\S/.test(line)) return null;
  const text = line.trim();
  return text.startsWith("#") ? text : text.replace(/\s{2,}#.*$| # in job\.sh.*$/, "").trim();
}

/** bash in namespaces of its own: `kiseki status` must not see the nodes of other suites. */
class Machine {
  readonly #directory = tempDirectory("examples-");
  readonly #shell: Bun.Subprocess<"pipe", "ignore", "inherit">;
  #count = 0;

  constructor() {
    const work = join(this.#directory, "work");
    mkdirSync(work);
    symlinkSync(dirname(KISEKI), join(work, "dist"));
    this.#shell = Bun.spawn(
      ["unshare", "-m", "-n", "-p", "--kill-child", "--mount-proc", "--propagation", "private", "bash", "--norc", "--noprofile"],
      {
        cwd: work,
        stdin: "pipe",
        stdout: "ignore",
        stderr: "inherit",
        env: { ...process.env, PATH: `/usr/local/bin:${dirname(KISEKI)}:/usr/sbin:/usr/bin:/sbin:/bin`, HOME: "/root" },
      },
    );
    onCleanUp({ end: () => this.end(), endNow: () => this.#shell.kill("SIGKILL") });
  }

  /** Runs a command in the shell. Returns its exit status and output. */
  async run(command: string): Promise<{ status: number; text: string }> {
    const base = join(this.#directory, String(this.#count++));
    this.#shell.stdin.write(`{\n${command}\n} > ${base}.out 2>&1 < /dev/null; echo $? > ${base}.new; mv ${base}.new ${base}.status\n`);
    this.#shell.stdin.flush();
    const deadline = performance.now() + COMMAND_TIMEOUT_MS;
    while (!existsSync(`${base}.status`)) {
      if (performance.now() > deadline) throw new Error(`did not end: ${command}\n${readFileSync(`${base}.out`, "utf8")}`);
      await Bun.sleep(20);
    }
    return { status: Number(readFileSync(`${base}.status`, "utf8")), text: readFileSync(`${base}.out`, "utf8") };
  }

  /** @throws Error with the output */
  async ok(commands: string, of: string): Promise<void> {
    const { status, text } = await this.run(commands.split("; ").join(" && "));
    if (status !== 0) throw new Error(`${of}\n  around it: ${commands}\n  exit status ${status}\n${text}`);
  }

  async end(): Promise<void> {
    await this.run("umount -l /mnt/data /mnt/all 2>/dev/null; stop_node 2>/dev/null; true").catch(() => undefined);
    this.#shell.kill("SIGKILL");
    await this.#shell.exited;
    rmSync(this.#directory, { recursive: true, force: true });
  }
}

const PRIVATE_ROOT = `
{ ${FORGET_MOUNTS}; } &&
ip link set lo up &&
for directory in /srv /mnt /run /var/log /tmp/kiseki-cache /usr/local/bin; do mkdir -p $directory && mount -t tmpfs tmpfs $directory || exit 1; done &&
chmod 700 /tmp/kiseki-cache && mkdir -p /nvme /etc/kiseki /srv/kiseki /mnt/data /mnt/all && chmod 700 /srv/kiseki && rmdir /srv/kiseki &&
mount -t tmpfs tmpfs /nvme && mount -t tmpfs tmpfs /etc/kiseki && chmod 755 /nvme &&
mkdir /run/sbin && cp -a /usr/sbin/. /run/sbin/ && mount --bind /run/sbin /usr/sbin &&
printf '127.0.0.1 localhost node1\\n127.0.0.11 n1\\n127.0.0.12 n2\\n127.0.0.13 n3\\n' > /run/hosts && mount --bind /run/hosts /etc/hosts &&
: > /run/fstab && { [ -e /etc/fstab ] || : > /etc/fstab; } && mount --bind /run/fstab /etc/fstab &&
start_node() {
  kiseki serve --data-dir /srv/kiseki --listen 0.0.0.0:9100 "$@" >> /run/node.log 2>&1 & node=$!
  until [ -s /srv/kiseki/listen ]; do kill -0 $node || return 1; sleep 0.1; done
} &&
create_dataset() { mkdir -p $1 && seq 1000 > $1/labels.csv && for i in $(seq 20); do [ -e $1/$i.jpg ] || head -c 110K /dev/urandom > $1/$i.jpg; done; } &&
start_cluster() {
  etcd --data-dir /srv/etcd >> /run/etcd.log 2>&1 &
  mkdir /srv/chunks || return 1
  until kiseki cluster init --etcd http://127.0.0.1:2379 --chunks /srv/chunks --out cluster.json; do sleep 0.1; done
  for member in a:n1 b:n2 c:n3; do
    id=\${member%:*}
    kiseki serve --cluster cluster.json --node-id $id --data-dir /srv/$id --chunk-servers 0 --listen \${member#*:}:9100 >> /run/node.log 2>&1 &
    until [ -s /srv/$id/listen ]; do kill -0 $! || return 1; sleep 0.1; done
  done
} &&
await_cluster() { until kiseki cluster status --cluster cluster.json; do sleep 0.1; done; } &&
stop_node() { kill $node && wait $node; } &&
newest_grant() { kiseki tenant grants acme --ca /srv/kiseki/pki | awk 'END { print $2 }'; } &&
earlier_serial() { kiseki tenant list --ca /srv/kiseki/pki | grep -o '[0-9a-f]\\{32\\}' | head -n 1; }
`;

function commandOf(text: string, { types, until, instead, isFstab }: How): string {
  if (isFstab === true) return `echo '${text}' > /etc/fstab && mount /mnt/data && mountpoint -q /mnt/data && umount /mnt/data`;
  const command = instead === undefined ? text : text.replace(...instead);
  if (until !== undefined) {
    return `${command} & child=$!; for i in $(seq 200); do ${until} && break; kill -0 $child || break; sleep 0.1; done; kill $child; wait $child`;
  }
  if (types === undefined) return command;
  const typed = types.map((line) => `sleep 1; echo '${line}'`).join("; ");
  return `{ sleep 1; ${typed}; sleep 1; } | script -qec '${command}' /dev/null`;
}

let machine: Machine;
beforeAll(async () => {
  machine = new Machine();
  const { status, text } = await machine.run(PRIVATE_ROOT);
  expect({ status, text }).toEqual({ status: 0, text: "" });
});

test("every example of the documents is known here, and each one here is in a document", () => {
  const lines = PAGES.flatMap((page) => page.replace(/^```.*?^```$/gms, "").split("\n"));
  const shown = STEPS.map(({ command }) => command);
  const found = [...lines.flatMap((line) => exampleIn(line) ?? []), ...shown];
  const known = new Set(EXAMPLES.map(([text]) => text));
  expect(shown.filter((text) => !known.has(text))).toEqual([]);
  expect(found.filter((text) => !known.has(text) && !OTHERS.some(([pattern]) => pattern.test(text)))).toEqual([]);
  expect([...known].filter((text) => !found.includes(text))).toEqual([]);
});

test("each example does what it says, as it is written", async () => {
  const wrong: string[] = [];
  for (const [text, how] of EXAMPLES) {
    if (how.before !== undefined) await machine.ok(how.before, text);
    const { status, text: output } = await machine.run(commandOf(text, how));
    if (status !== 0) throw new Error(`${text}\n  exit status ${status}\n${output}`);
    if (TRANSCRIPT !== undefined) appendFileSync(TRANSCRIPT, `$ ${text}\n${output}`);
    const missing = STEPS.flatMap((step) => (step.command === text ? linesNotPrinted(step.output, output) : []));
    if (missing.length > 0) wrong.push(`${text}\n  did not print:\n${missing.join("\n")}\n  but:\n${output}`);
    if (how.after !== undefined) await machine.ok(how.after, text);
  }
  expect(wrong.join("\n")).toBe("");
});

test("scripts/quickstart installs, mounts, copies a tree and finds it again", async () => {
  const { status, stdout, stderr } = await run(quickstartInOwnCheckout(), [], { timeoutMs: 240_000 });
  expect({ status, stderr: status === 0 ? "" : stderr }).toEqual({ status: 0, stderr: "" });
  expect(stdout).toContain("all the same");
});
