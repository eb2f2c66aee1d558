/** The two npm routes of docs/start/INSTALL.md, from a copy of this working tree into scratch prefixes. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { existsSync, lstatSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, FORGET_MOUNTS, run, runOk, tempDirectory } from "../support/harness.ts";

const TIMEOUT_MS = 600_000;
setDefaultTimeout(TIMEOUT_MS);
afterAll(cleanUp);

const REPO = join(import.meta.dir, "../..");
const [FROM_GIT = "", FROM_TARBALL = "", ...UNTESTED] = [
  ...readFileSync(join(REPO, "docs/start/INSTALL.md"), "utf8").matchAll(/^```sh\n(.*?)^```$/gms),
].map(([, code]) => code);

/** In its own mount, network and process namespaces, with nothing on the PATH but the prefix and the system's directories. */
const SERVE_AND_MOUNT = `
${FORGET_MOUNTS}
ip link set lo up
mount -t tmpfs tmpfs /run
[ "$(command -v kiseki)" = "$1/bin/kiseki" ]
kiseki serve --data-dir data --listen 127.0.0.1:9100 &> serve.log & node=$!
until [ -e data/listen ]; do kill -0 $node; sleep 0.1; done
kiseki tenant create acme --ca data/pki --out acme.json > /dev/null
export KISEKI_DATA_ADDR=127.0.0.1:9100 KISEKI_CREDENTIALS=$PWD/acme.json KISEKI_CACHE_DIR=$PWD/cache
mkdir mnt
kiseki-client-fuse run mnt --log-file mount.log -- sh -c 'seq 500000 > mnt/numbers'
ln -s "$1/bin/kiseki" mount.kiseki
./mount.kiseki 127.0.0.1:9100/acme mnt -o log_file=$PWD/mount.log
seq 500000 | cmp - mnt/numbers && echo "read back"
kiseki umount mnt > /dev/null
kill $node; wait $node
`;

/** A git repository with this tree's files. */
let source: string;

beforeAll(async () => {
  source = tempDirectory("npm-source-");
  const script = `
    tar -C "$0" --exclude=./node_modules --exclude=./dist --exclude=./.git --exclude=./test -c . | tar -x
    git init --quiet && git add --all && git -c user.name=test -c user.email=test@localhost commit --quiet --message test`;
  await runOk("bash", ["-eo", "pipefail", "-c", script, REPO], { cwd: source });
});

function npm(script: string, prefix: string, cwd: string) {
  const env = { GIT_URL: `git+file://${source}`, npm_config_prefix: prefix, npm_config_prefer_offline: "true", npm_config_audit: "false" };
  return run("bash", ["-ec", script], { cwd, env, timeoutMs: TIMEOUT_MS });
}

async function expectWorking(prefix: string): Promise<void> {
  expect(lstatSync(join(prefix, "lib/node_modules/kiseki")).isDirectory()).toBe(true);
  const namespaces = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
  const env = { PATH: `${prefix}/bin:/usr/sbin:/usr/bin:/sbin:/bin` };
  const options = { cwd: tempDirectory("npm-use-"), env, timeoutMs: TIMEOUT_MS };
  const result = await run("unshare", [...namespaces, "bash", "-ec", SERVE_AND_MOUNT, "bash", prefix], options);
  expect(result).toEqual({
    status: 0,
    stdout: "read back\n",
    stderr: "",
  });
}

test("the package has no run-time dependencies: the binary contains them, and npm would unpack them through its link to the clone", () => {
  expect(JSON.parse(readFileSync(join(REPO, "package.json"), "utf8")).dependencies).toBeUndefined();
});

test("a package without a binary says so; the git URL gives a working kiseki", async () => {
  expect(UNTESTED).toEqual([]);
  const [prefix, elsewhere] = [tempDirectory("npm-prefix-"), tempDirectory("npm-cwd-")];
  const withoutBinary = `cp -r "${source}" copy; cd copy; npm pkg delete scripts.prepare; ${FROM_TARBALL}`;
  expect(await npm(withoutBinary, prefix, elsewhere)).toMatchObject({ status: 0 });
  expect(await run(join(prefix, "bin/kiseki"), ["--version"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("has no binary"),
  });
  expect(await npm(`npm uninstall -g kiseki; ${FROM_GIT}`, prefix, elsewhere)).toMatchObject({ status: 0 });
  await expectWorking(prefix);
});

test("the tarball of npm pack gives a working kiseki, without install scripts; npm ci in the checkout builds nothing", async () => {
  // With the stamp of scripts/setup.sh, so that npm pack does not install again.
  expect(await npm("npm ci && cp package-lock.json node_modules/.installed-lock", tempDirectory("npm-prefix-"), source)).toMatchObject({
    status: 0,
  });
  expect(existsSync(join(source, "dist"))).toBe(false);
  const prefix = tempDirectory("npm-prefix-");
  expect(await npm(FROM_TARBALL.replace("install", "install --ignore-scripts"), prefix, source)).toMatchObject({ status: 0 });
  await expectWorking(prefix);
});

test("a failed build fails npm pack", async () => {
  writeFileSync(join(source, "src/main.ts"), "not TypeScript at all");
  const { status, stderr } = await npm("npm pack", tempDirectory("npm-prefix-"), source);
  expect([status, stderr]).toEqual([1, expect.stringContaining("bun build failed")]);
});
