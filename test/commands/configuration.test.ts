/** config.toml and the connection options, through the real binary. Commands see a private /etc/kiseki and a private home directory. */
import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { copyFileSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { allowWarnings, cleanUp, FORGET_MOUNTS, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

let node: TestNode;
let root: string;
const siteFile = (): string => join(root, "etc/kiseki/config.toml");
const userFile = (): string => join(root, "home/.config/kiseki/config.toml");

beforeAll(async () => {
  node = await TestNode.start();
  root = tempDirectory("configuration-");
  for (const path of ["etc/kiseki", "home/.config/kiseki", "mnt"]) mkdirSync(join(root, path), { recursive: true });
  for (const name of ["passwd", "group", "ld.so.cache"]) copyFileSync(join("/etc", name), join(root, "etc", name));
  for (const tenant of ["acme", "beta"]) copyFileSync(await node.credentials(tenant), join(root, `etc/kiseki/${tenant}.json`));
});
beforeEach(() => {
  writeFileSync(siteFile(), `data_addr = "${node.addr}"\ntenant = "acme"\ncache_dir = "${root}/cache-$UID"\nlog_file = "${root}/log"\n`);
  for (const path of [userFile(), join(node.dataDir, "policy.json")]) rmSync(path, { force: true });
});
afterAll(cleanUp);

/** All of /etc is replaced, because the machine's need not have a kiseki/ to mount over. The PID namespace ends every process. */
const PRIVATE = `{ ${FORGET_MOUNTS}; }; set -e
  mount --bind "$ROOT/etc" /etc; mount -t tmpfs tmpfs /run; PATH=$(dirname "$KISEKI"):$PATH; cd "$ROOT"`;

function shell(script: string): ReturnType<typeof run> {
  const env = { ROOT: root, KISEKI, HOME: join(root, "home"), XDG_CONFIG_HOME: "", DATA: node.dataDir };
  const namespaces = ["-m", "-p", "--kill-child", "--mount-proc", "--propagation", "private"];
  return run("unshare", [...namespaces, "bash", "-c", `${PRIVATE}\n${script}`], { env });
}

/** Mounts with these words, and returns the mount's warnings and cache settings. */
async function mountWith(words: string): Promise<{ stderr: string; mode: string; diskBytes: number }> {
  const { status, stdout, stderr } = await shell(`kiseki mount mnt -o ${words}; kiseki cache stats mnt --json; kiseki umount mnt`);
  expect(status, stderr).toBe(0);
  const { mode, l2 } = JSON.parse(stdout.split("\n").find((line) => line.startsWith("{")) ?? "");
  return { stderr, mode, diskBytes: l2.maxBytes };
}

test("a mount needs only its own options; they apply without a policy, and a policy's cap is reported on the terminal", async () => {
  allowWarnings("the cache policy does not allow");
  const words = "cache_mode=pinned,cache_l2_max=100G,meta_ttl_ms=1m";
  expect(await mountWith(words)).toEqual({ stderr: "", mode: "pinned", diskBytes: 100 * 2 ** 30 });
  await runOk(KISEKI, ["policy", "set", "max_cache_bytes=50G", "--data-dir", node.dataDir]);
  expect(await mountWith(words)).toEqual({
    stderr: "kiseki: warning: the cache policy does not allow cache_l2_max=100G: using 50G; see: kiseki policy show-effective\n",
    mode: "pinned",
    diskBytes: 50 * 2 ** 30,
  });
});

test("options override the environment, which overrides the user's file, which overrides the site's", async () => {
  const { stdout, stderr } = await shell(`
    kiseki quota --json
    echo 'tenant = "beta"' > ~/.config/kiseki/config.toml; kiseki quota --json
    KISEKI_TENANT=acme kiseki quota --json
    KISEKI_TENANT=acme kiseki quota --json --tenant beta
    kiseki quota --json --credentials='~/../etc/kiseki/acme.json'`);
  expect(stderr).toBe("");
  expect(stdout.match(/(?<="tenant":")\w+/g)).toEqual(["acme", "beta", "acme", "beta", "acme"]);
});

test("every command that talks to a node finds it in the file", async () => {
  const { status, stdout, stderr } = await shell(`
    kiseki namespace create photos; kiseki namespace list; kiseki clients; kiseki gc --dry-run; kiseki policy show-effective
    kiseki tenant limit beta --ca "$DATA/pki" --inodes 1.5K; kiseki tenant limit beta
    kiseki status --data-addr ${node.addr} --json || true`);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  for (const text of ["photos\n", "acme: would free", "max_cache_bytes", " of 1,500", '"tenant":"acme"']) expect(stdout).toContain(text);
});

test("every command with --data-addr has the other connection options too", async () => {
  const pages = join(root, "man");
  await runOk(KISEKI, ["man", "--out", pages]);
  const text = readdirSync(pages).map((name) => readFileSync(join(pages, name), "utf8").replaceAll("\\-", "-"));
  const sections = text.flatMap((page) => page.split(/^\.S[SH] /m));
  // The CSI driver's parts get their credentials from Kubernetes.
  const connecting = sections.filter((section) => /^\.TP\n.*--data-addr/m.test(section) && !/^.*\bcsi\b/.test(section));
  expect(connecting.length).toBeGreaterThan(10);
  for (const section of connecting) {
    for (const option of ["--tenant", "--credentials", "--passphrase-file"])
      expect(section).toMatch(new RegExp(`^\\.TP\\n.*${option}`, "m"));
  }
});

test("a default never authorizes a shred, and never selects a level of the policy", async () => {
  expect(await shell("kiseki tenant shred acme --yes")).toMatchObject({ status: 2, stderr: expect.stringContaining("--ca") });
  const { stdout } = await shell(`
    kiseki policy set max_cache_bytes=1G --tenant acme --data-dir "$DATA"
    KISEKI_TENANT=acme kiseki policy show-effective --data-dir "$DATA"`);
  expect(stdout).toMatch(/^max_cache_bytes +50G/m);
});

test("a bad value names the file and the key", async () => {
  writeFileSync(siteFile(), 'cache_mode = "fast"\n');
  expect(await shell("kiseki mount mnt")).toEqual({
    status: 2,
    stdout: "",
    stderr: 'kiseki: /etc/kiseki/config.toml: cache_mode: expected pinned, organic or bypass, got "fast"\n',
  });
});

test("the example of docs/reference/CONFIGURATION.md mounts", async () => {
  const page = readFileSync(join(import.meta.dir, "../../docs/reference/CONFIGURATION.md"), "utf8");
  const [file = "", command = ""] = [/```toml\n(.*?)```/s, /```sh\n(.*?)```/s].map((block) => block.exec(page)?.[1]);
  writeFileSync(siteFile(), file.replace("node1:9100", node.addr).replace("/nvme", root));
  const { status, stdout, stderr } = await shell(`
    mount -t tmpfs tmpfs /mnt; mount -t tmpfs tmpfs /var/log; mkdir /mnt/kiseki
    ${command}
    kiseki status /mnt/kiseki; kiseki umount /mnt/kiseki`);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  expect(stdout).toMatch(/tenant +acme.*cache +pinned/s);
});
