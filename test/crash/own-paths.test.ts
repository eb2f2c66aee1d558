/** Each path that a mount uses, first inside the mount and then on a filesystem that hangs, through a crash, an upgrade and a rotation. */
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "bun:test";
import { copyFileSync, existsSync, mkdirSync, readFileSync, readlinkSync, renameSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { jobArguments, kiseki, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, declareFault, isMounted, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG, longTest } from "../support/long.ts";
import { mountProcesses, supervisorProcesses } from "../support/mount/mount-processes.ts";
import { smallDisk } from "../support/node/disk.ts";
import { onCleanUp } from "../support/resources.ts";

const VARIABLES = ["LD_LIBRARY_PATH", "TZDIR", "ICU_DATA", "LOCPATH", "SSL_CERT_DIR", "HOME", "XDG_CONFIG_HOME", "TMPDIR"];
const RECOVERED = "this process recovers the mount";

let node: TestNode;
let credentials: string;

beforeAll(async () => {
  node = await TestNode.start();
  credentials = await node.jobCredentials();
});
afterAll(cleanUp);
beforeEach(declareFault);

const newLog = (): string => join(tempDirectory("log-"), "mount.log");
const untilLogged = (log: string, text: string) => until(async () => (await run("grep", ["-qF", text, log])).status === 0, text);

function variablesIn(directory: string): Record<string, string> {
  const entries = VARIABLES.map((name) => [name, directory]);
  return { ...Object.fromEntries(entries), TZ: "Europe/Paris", PATH: `${process.env.PATH}:${directory}` };
}

async function onlyOne(find: () => number[]): Promise<number> {
  await until(() => find().length === 1, "one process");
  return find()[0] as number;
}

const pidOf = (path: string): Promise<number> => onlyOne(() => mountProcesses(path));

async function expectServing(path: string): Promise<void> {
  const text = `${Math.random()}`;
  expect(await runOk("sh", ["-ec", 'printf %s "$1" > "$0"; sync "$0"; cat "$0"', join(path, "probe"), text])).toBe(text);
}

async function signal(path: string, name: "SIGKILL" | "SIGHUP"): Promise<void> {
  process.kill(await pidOf(path), name);
  await expectServing(path);
}

async function bind(source: string, target: string, ...flags: string[]): Promise<Disposable> {
  await runOk("mount", ["--bind", ...flags, source, target]);
  return { [Symbol.dispose]: () => void Bun.spawnSync(["umount", "--lazy", target]) };
}

describe("inside the mount", () => {
  test("[CRASH-5] a path that cannot work is refused, also through a link and a bind mount", async () => {
    const [path, alias, link] = [mountpoint(), tempDirectory("alias-"), join(tempDirectory("link-"), "link")];
    using _shared = await bind(dirname(path), dirname(path), "--make-shared");
    using _alias = await bind(dirname(path), alias);
    symlinkSync(path, link);
    copyFileSync(credentials, join(path, "t.json"));
    const expectRefusal = async (name: string, args: string[], env: Record<string, string> = {}): Promise<void> => {
      const source = name === "credentials_command" ? [] : ["--credentials", credentials];
      const result = await kiseki(["mount", path, "--data-addr", node.addr, ...source, "-o", "nonempty,http=127.0.0.1:1", ...args], {
        env,
      });
      expect(result).toMatchObject({ status: 2, stderr: expect.stringMatching(`${name}: \\S+ is inside the mountpoint`) });
    };
    for (const name of ["log_file", "cache_dir", "pid_file", "holder", "http_token_file", "http_certificate"])
      for (const directory of [link, join(alias, "mnt")]) await expectRefusal(name, ["-o", `${name}=${directory}/new/name`]);
    await expectRefusal("credentials_command", ["--credentials-command", `cat '${link}/t.json'`]);
    await expectRefusal("TMPDIR", ["--foreground"], { TMPDIR: path });
    expect([isMounted(path), existsSync(join(path, "new"))]).toEqual([false, false]);
  });

  test("[CRASH-5] the binary, the variables and the credentials work through a crash, an upgrade and a log rotation", async () => {
    const [path, apps, log] = [mountpoint(), tempDirectory("apps-"), newLog()];
    const copyFiles = () => runOk("sh", ["-ec", 'cp "$0" "$2/kiseki"; cp -p "$1" "$2/t.json"', KISEKI, credentials, path]);
    await copyFiles();
    const args = ["--data-addr", node.addr, "--credentials", join(path, "t.json"), "--log-file", log, ...ownCacheArguments()];
    const env = { ...variablesIn(join(path, "env")), LD_LIBRARY_PATH: `${path}/lib:${apps}/lib` };
    const warned = { status: 0, stderr: expect.stringContaining("will not see renewed ones") };
    expect(await run(join(path, "kiseki"), ["mount", path, ...args, "-o", "nonempty"], { env })).toMatchObject(warned);
    {
      // This leads a path into the mount that was outside at the start.
      using _apps = await bind(path, apps);
      await signal(path, "SIGKILL");
      await copyFiles();
      const refused = await kiseki(["mount", "--replace", path, "--log-file", join(apps, "log")]);
      expect(refused).toMatchObject({ status: 2, stderr: expect.stringContaining("is inside the mountpoint") });
      expect(await run(join(apps, "kiseki"), ["mount", "--replace", path], { env, cwd: path })).toMatchObject(warned);
    }
    await pidOf(path);
    renameSync(log, `${log}.1`);
    await signal(path, "SIGHUP");
    await signal(path, "SIGKILL");
    await untilLogged(log, RECOVERED);
    const pid = await pidOf(path);
    expect(readlinkSync(`/proc/${pid}/exe`)).toBe(`/memfd:${apps}/kiseki (deleted)`);
    expect(readFileSync(`/proc/${pid}/comm`, "utf8")).toBe("kiseki\n");
    expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
  });

  test("[CRASH-5] the mount does not look for the directory in which its binary was built", async () => {
    const [path, trace] = [mountpoint(), newLog()];
    const args = ["mount", path, ...(await jobArguments(node)), "--log-file", newLog(), ...ownCacheArguments()];
    await runOk("strace", ["-e", "trace=%file", "-o", trace, KISEKI, ...args], { cwd: "/" });
    expect(readFileSync(trace, "utf8")).toContain(path);
    expect(readFileSync(trace, "utf8")).not.toContain(join(import.meta.dir, "../../src"));
    await runOk(KISEKI, ["umount", path]);
  });
});

interface Freezable {
  readonly directory: string;
  /** The filesystem hangs until the result is disposed. */
  freeze(): Disposable;
}

function freezable(directory: string, freeze: string[], thaw: string[]): Freezable {
  const end = (): void => void Bun.spawnSync(thaw);
  return {
    directory,
    freeze: () => {
      onCleanUp({ end, endNow: end });
      expect(Bun.spawnSync(freeze).exitCode).toBe(0);
      return { [Symbol.dispose]: end };
    },
  };
}

/** Every call hangs, as when the server of a network filesystem is down. */
async function stoppedMount(): Promise<Freezable> {
  const { path, pid } = await TestMount.mount(node, { tenant: "home", args: ["-o", "attr_timeout=0,entry_timeout=0"] });
  const directory = (await runOk("mktemp", ["-dp", path])).trim();
  return freezable(directory, ["kill", "-STOP", `${pid}`], ["kill", "-CONT", `${pid}`]);
}

/** Only changes hang, but a thread that makes one cannot be killed. */
async function frozenDisk(): Promise<Freezable> {
  const disk = await smallDisk("400M");
  return freezable(disk, ["fsfreeze", "--freeze", disk], ["fsfreeze", "--unfreeze", disk]);
}

describe("on a filesystem that hangs", () => {
  for (const create of IS_LONG ? [stoppedMount, frozenDisk] : [stoppedMount]) {
    test(`[CRASH-6] the binary, the variables, the credentials and the log stop no crash, upgrade or rotation (${create.name})`, async () => {
      const { directory, freeze } = await create();
      const [path, log, binary] = [mountpoint(), join(directory, "mount.log"), join(directory, "binary")];
      await runOk("sh", ["-ec", 'cp "$0" binary; mkdir kiseki; cp -p "$1" kiseki/t.json', KISEKI, credentials], { cwd: directory });
      const args = ["mount", path, "--data-addr", node.addr, "--tenant", "t", "--log-file", log, ...ownCacheArguments()];
      await runOk(binary, args, { env: variablesIn(directory), cwd: directory });
      await untilLogged(log, '"mounted"');
      await runOk("mv", [log, `${log}.1`]);
      await runOk("touch", [log]);
      {
        using _frozen = freeze();
        await signal(path, "SIGHUP");
        await signal(path, "SIGKILL");
        await runOk(KISEKI, ["mount", "--replace", path, "--credentials", credentials]);
        await expectServing(path);
      }
      await untilLogged(log, "taken over from another process");
      await runOk(KISEKI, ["umount", path]);
    });
  }

  async function mountOnBoth(): Promise<{ path: string; log: string; pidFile: string; freeze: () => DisposableStack }> {
    const [path, log, disk, home] = [mountpoint(), newLog(), await frozenDisk(), await stoppedMount()];
    const [pidFile, token] = [join(disk.directory, "pid"), join(home.directory, "token")];
    writeFileSync(token, "0123456789abcdef0123456789abcdef", { mode: 0o600 });
    const page = `http=127.0.0.1:${await freePort()},http_token_file=${token}`;
    const options = `cache_dir=${disk.directory}/cache,pid_file=${pidFile},holder=${home.directory}/holder,${page}`;
    await runOk(KISEKI, ["mount", path, ...(await jobArguments(node)), "--log-file", log, "-o", options]);
    const freeze = (): DisposableStack => {
      const frozen = new DisposableStack();
      for (const filesystem of [disk, home]) frozen.use(filesystem.freeze());
      return frozen;
    };
    return { path, log, pidFile, freeze };
  }

  test("[CRASH-6] a recovery goes without the other paths, and an upgrade is refused until it can restore them", async () => {
    const { path, log, freeze } = await mountOnBoth();
    const hasCache = async () => JSON.parse(await runOk(KISEKI, ["cache", "stats", path, "--json"])).l2 !== null;
    {
      using _frozen = freeze();
      await signal(path, "SIGKILL");
      await untilLogged(log, RECOVERED);
      const hung = readFileSync(log, "utf8").match(/\w+(?=: \S+ has not responded)/g);
      expect(hung).toEqual(["cache_dir", "pid_file", "holder", "http_token_file"]);
      expect(await hasCache()).toBe(false);
      const refused = await kiseki(["mount", "--replace", path]);
      expect(refused).toMatchObject({ status: 1, stderr: expect.stringMatching(/cache_dir: \S+ has not responded for 5 s/) });
      await signal(path, "SIGHUP");
    }
    await runOk(KISEKI, ["mount", "--replace", path]);
    expect(await hasCache()).toBe(true);
    await runOk(KISEKI, ["umount", path]);
  });

  longTest("[CRASH-6] a dead supervisor is replaced, and the pid file follows when its disk responds", async () => {
    const { path, pidFile, freeze } = await mountOnBoth();
    const dead = await onlyOne(() => supervisorProcesses(path));
    using frozen = freeze();
    process.kill(dead, "SIGKILL");
    const next = await onlyOne(() => supervisorProcesses(path).filter((pid) => pid !== dead));
    await expectServing(path);
    frozen.dispose();
    await until(() => readFileSync(pidFile, "utf8") === `${next}\n`);
    await runOk(KISEKI, ["umount", path]);
  });

  longTest("[CRASH-6] a recovery goes without the runtime directory", async () => {
    const [path, log, { directory, freeze }] = [mountpoint(), newLog(), await frozenDisk()];
    mkdirSync("/run/kiseki", { recursive: true, mode: 0o700 });
    const args = ["mount", path, ...(await jobArguments(node)), "--log-file", log, ...ownCacheArguments()];
    await runOk("unshare", ["--mount", "sh", "-ec", 'mount --bind "$0" /run/kiseki; exec "$@"', directory, KISEKI, ...args]);
    const supervisor = await onlyOne(() => supervisorProcesses(path));
    {
      using _frozen = freeze();
      process.kill(await pidOf(path), "SIGKILL");
      await expectServing(`/proc/${supervisor}/root${path}`);
      await untilLogged(log, "/run/kiseki has not responded");
    }
    for (const command of [["mount", "--replace"], ["umount"]])
      await runOk("nsenter", ["--mount", "--target", `${supervisorProcesses(path).at(-1)}`, KISEKI, ...command, path]);
  });
});
