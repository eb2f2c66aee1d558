// @needs etcd, etcdctl, micromamba
/** Follows docs/operate/FIRST-CLUSTER.md with the .deb and MinIO, on machines that each have their own systemd and network. */
import { afterAll, expect, test } from "bun:test";
import { copyFileSync, existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { followRecipe } from "../docs/recipe.ts";
import { REPO } from "../runner/repo.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, onCleanUp, run, runOk, tempDirectory } from "../support/harness.ts";
import { minioProgram } from "../support/stores/conda-s3.ts";

afterAll(cleanUp);

const DEB = `kiseki_${VERSION}_amd64.deb`;
const STEP = { timeoutMs: 280_000 };
const NAMES = ["n1", "n2", "n3", "client"];
const addressOf = (name: string): string => `10.0.0.${NAMES.indexOf(name) + 1}`;
const [ACCESS_KEY, SECRET_KEY] = ["kiseki-test", "kiseki-test-secret"];
/** The client's machine also has the bucket. */
const S3 = `${addressOf("client")}:9000`;

/** Boots a machine that runs until the test ends. Its /run/test is `directory`. */
async function boot(name: string) {
  const directory = tempDirectory("systemd-");
  mkdirSync(join(directory, "disk"));
  writeFileSync(join(directory, "script"), "touch /run/test/ready; until [ -e /run/test/stop ]; do sleep 1; done");
  copyFileSync(join(REPO, "dist/packages", DEB), join(directory, DEB));
  const booted = Bun.spawn([join(REPO, "test/systemd/boot.sh"), directory], { stdio: ["ignore", "ignore", "ignore"] });
  const endNow = (): void => writeFileSync(join(directory, "stop"), "");
  const end = async (): Promise<void> => {
    endNow();
    await booted.exited;
  };
  onCleanUp({ end, endNow });
  await until(() => existsSync(join(directory, "ready")), `${name} to boot`, STEP.timeoutMs);
  const childOf = (pid: string): string => readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8").trim();
  const pid = childOf(childOf(String(booted.pid)));
  const enter = ["--target", pid, "--all", "env", "-i", "HOME=/run/test", "PATH=/usr/sbin:/usr/bin", "DEBIAN_FRONTEND=noninteractive"];
  const argumentsOf = (script: string): string[] => [...enter, "bash", "-ec", `cd\n${script}`];
  const ok = (script: string) => runOk("nsenter", argumentsOf(script), STEP);
  // Without its lists, apt takes the installed etcd.
  await ok(`hostname ${name}; rm -rf /etc/hosts /var/lib/apt/lists/* /var/lib/etcd/*
    printf '%s\\n' '127.0.0.1 localhost' ${NAMES.map((each) => `'${addressOf(each)} ${each}'`).join(" ")} > /etc/hosts`);
  return { name, pid, directory, ok, shell: (script: string) => run("nsenter", argumentsOf(script), STEP) };
}

test("the recipe for a cluster runs as printed, and stopping its mount during a failover loses no closed file", async () => {
  await runOk(join(REPO, "scripts/package"), ["--built", "x86_64"], STEP);
  const [n1, n2, n3, client] = await Promise.all(NAMES.map(boot));
  const nodes = [n1, n2, n3];
  await client.ok(`ip link add hub type bridge; ip address add ${addressOf("client")}/24 dev hub; ip link set hub up`);
  for (const { name, pid, ok } of nodes) {
    await runOk("ip", ["link", "add", name, "netns", client.pid, "type", "veth", "peer", "name", "eth0", "netns", pid]);
    await client.ok(`ip link set ${name} master hub up`);
    // Debian's package starts etcd as a cluster of one.
    await ok(`ip address add ${addressOf(name)}/24 dev eth0; ip link set eth0 up; systemctl start etcd`);
  }
  copyFileSync(await minioProgram(), join(client.directory, "minio"));
  await client.ok(`mkdir -p s3/kiseki; systemd-run -E MINIO_ROOT_USER=${ACCESS_KEY} -E MINIO_ROOT_PASSWORD=${SECRET_KEY} \\
    -E MINIO_UPDATE=off -E MINIO_BROWSER=off -E HOME ~/minio server ~/s3 --address ${S3}`);

  const copySite = () => Promise.all([n2, n3].map(({ directory }) => runOk("cp", ["-r", join(n1.directory, "site"), directory])));
  await followRecipe("docs/operate/FIRST-CLUSTER.md", {
    places: { "On every storage node": nodes.map(({ shell }) => shell), "On `n1`": [n1.shell], "On the client": [client.shell] },
    instructions: {
      "to `n2` and `n3`. ": copySite,
      "to `n2` and `n3` again": copySite,
      "Copy it and the `.deb`": () => runOk("cp", [join(n1.directory, "site/acme.json"), client.directory]),
      "delete it from all three": () => Promise.all(nodes.map(({ ok }) => ok("rm -r ~/site"))),
      // etcd adds a member only once the others have been connected for 5 s, which this test can undercut.
      "Suppose that `n3` is lost": () => n3.ok("sleep 5; systemctl stop kiseki-node etcd; rm -r /var/lib/kiseki /var/lib/etcd/kiseki"),
      // The machine still has its packages and settings, so only the added line and the starts remain of the earlier steps.
      "Name the new machine": () =>
        n3.ok("echo ETCD_INITIAL_CLUSTER_STATE=existing >> /etc/default/etcd; systemctl start etcd kiseki-node"),
    },
    values: { BUCKET: "kiseki", ACCESS_KEY, SECRET_KEY, "https://s3.example.org": `http://${S3} --insecure-store` },
    repeated: /^etcdctl member list|cluster status/,
  });

  const checkUnits = (units: string): string =>
    `systemd-analyze verify --man=no ${units} 2>&1; systemctl is-enabled ${units}; systemctl is-active ${units}`;
  for (const { ok } of nodes) expect(await ok(checkUnits("etcd.service kiseki-node.service"))).toBe("enabled\nenabled\nactive\nactive\n");
  expect(await client.ok(checkUnits("kiseki@mnt-data.service kiseki-cache-scrub.timer"))).toBe("enabled\nenabled\nactive\nactive\n");

  await client.ok("head -c 3M /dev/urandom | tee large > /mnt/data/large; kiseki flush /mnt/data; test -d s3/kiseki/site");
  const { tenants } = JSON.parse(await n1.ok("kiseki cluster status --cluster /etc/kiseki/cluster.json --json"));
  await client.ok(`ip link set ${tenants[0].owner} down; echo later > /mnt/data/second; systemctl restart kiseki@mnt-data`);
  expect(await client.ok("cmp large /mnt/data/large; cat /mnt/data/{first,second}; systemctl stop kiseki@mnt-data")).toBe("hello\nlater\n");
}, 900_000);
