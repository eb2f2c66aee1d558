// @needs build, root
/** Errors of dist/kiseki as a user sees them: one line with the remedy, and the exit status. These tests mount nothing. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, existsSync, mkdirSync, mkdtempSync, readFileSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import { until } from "../support/deadline.ts";
import { KISEKI } from "../support/resources.ts";
import { failureText } from "../support/usage.ts";

const directory = mkdtempSync(join(tmpdir(), "cli-"));
const path = (name: string) => join(directory, name);
/** Nothing listens on the discard port of a test machine. */
const NOBODY = "127.0.0.1:9";

/** Runs without a terminal and without the caller's KISEKI_ variables. */
function run(command: string[], env: Record<string, string> = {}) {
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("KISEKI_"));
  // Without setsid, /dev/tty would be the terminal of the test run.
  const result = Bun.spawnSync(["setsid", "--wait", ...command], {
    env: { ...Object.fromEntries(inherited), HOME: directory, XDG_CONFIG_HOME: path("config"), ...env },
    stdin: "ignore",
  });
  return { status: result.exitCode, out: result.stdout.toString(), err: result.stderr.toString() };
}
const kiseki = (...args: string[]) => run([KISEKI, ...args]);

let node: Bun.Subprocess;
let address = "";

async function startNode(): Promise<void> {
  const data = path("node");
  node = Bun.spawn([KISEKI, "serve", "--data-dir", data, "--listen", "127.0.0.1:0"], { stdout: "ignore", stderr: "ignore" });
  while (!existsSync(join(data, "listen"))) {
    if (node.exitCode !== null) throw new Error(`kiseki serve ended with ${node.exitCode}`);
    await Bun.sleep(20);
  }
  address = readFileSync(join(data, "listen"), "utf8").trim();
}

beforeAll(async () => {
  await startNode();
  writeFileSync(path("passphrase"), "open sesame\n", { mode: 0o600 });
  mkdirSync(path("mnt"));
  expect(kiseki("tenant", "create", "acme", "--ca", path("node/pki"), "--out", path("acme.json")).status).toBe(0);
  const sealed = ["--out", path("sealed.json"), "--passphrase-file", path("passphrase")];
  expect(kiseki("tenant", "create", "sealed", "--ca", path("node/pki"), ...sealed).status).toBe(0);
});

afterAll(async () => {
  node.kill();
  await node.exited;
});

test("every command's help has an example", () => {
  const withoutExample = (path: string[]): string[][] => {
    const { out } = kiseki(...path, "--help");
    const listed = out.match(/^[\w ]*commands:\n(?:.+\n)+/gim)?.join("") ?? "";
    const names = [...listed.matchAll(/^ {2}([a-z]\S*)/gm)].flatMap(([, name = ""]) => (name === "help" ? [] : [name]));
    if (names.length > 0) return names.flatMap((name) => withoutExample([...path, name]));
    return /^Examples?\b/m.test(out) ? [] : [path];
  };
  expect(withoutExample([])).toEqual([]);
});

test("--version and --help", () => {
  const { out, ...ended } = kiseki("--version");
  expect({ ...ended, first: out.split("\n")[0] }).toEqual({ status: 0, err: "", first: VERSION });
  expect(out).toMatch(/^commit: [0-9a-f]{12}(-dirty)?\nprotocols: 13 to \d+\n/m);
  expect(kiseki("mount", "--help")).toMatchObject({ status: 0, err: "" });
  expect(kiseki().status).toBe(2);
});

test("wrong usage: exit status 2, the cause, the usage and an example", () => {
  for (const args of [["nosuch"], ["mount"], ["mount", path("mnt"), "--nosuch"], ["serve"], ["tenant", "create", "x"]]) {
    const { status, err } = kiseki(...args);
    expect(status, args.join(" ")).toBe(2);
    expect(err).toMatch(failureText(".+", { hasUsage: true }));
  }
});

test("on a terminal, the cause of a usage error comes first", () => {
  for (const args of ["mount", "stage --daemon --dataset /train"]) {
    const { out } = run(["script", "-qec", `${KISEKI} ${args}`, "/dev/null"]);
    expect(out).toMatch(/^kiseki: .+\r\nUsage: .+\r\nExample: .+\r\n$/);
  }
});

test("a mount names a file size limit that is too low for its journal, and the limit that it names suffices", () => {
  const mount = (kib: string) =>
    run(["bash", "-c", 'ulimit -f "$0" && exec "$@"', kib, KISEKI, "mount", path("mnt"), ...MOUNT, "--log-file", path("limit.log")]);
  const { status, err } = mount("1024");
  expect({ status, err }).toEqual({ status: 1, err: expect.stringMatching(/^kiseki: the file size limit \(ulimit -f\) .*\n$/) });
  expect(mount(/(\d+) KiB/.exec(err)?.[1] ?? "")).toMatchObject({ status: 3, err: expect.stringContaining("connection refused") });
});

const MOUNT = ["--data-addr", NOBODY, "--tenant", "acme", "--credentials", path("acme.json")];

const CASES: [string[], number, RegExp][] = [
  [["mount", path("missing"), ...MOUNT], 1, /missing: no such directory; create it with: mkdir -p /],
  [["mount", path("passphrase"), ...MOUNT], 1, /passphrase: not a directory/],
  [["mount", path("mnt"), "--tenant", "acme", "--data-addr", "127.0.0.1:99999"], 2, /ports from 1 to 65535/],
  [["mount", path("mnt"), ...MOUNT, "-o", "cache_mode=some"], 2, /-o cache_mode: expected pinned, organic or bypass, got "some"/],
  [["mount", path("mnt"), ...MOUNT, "--cache-l1-max", "lots"], 2, /--cache-l1-max: expected a size from 16M .*got "lots"/],
  [["mount", path("mnt"), ...MOUNT, "-o", "colour=red"], 2, /-o colour=red: unknown mount option/],
  [["mount", path("mnt"), ...MOUNT, "--cache-dir", path("mnt/cache")], 2, /is inside the mountpoint/],
  [["mount", path("mnt"), "--tenant", "acme"], 2, /KISEKI_DATA_ADDR/],
  [["mount", path("mnt"), "--data-addr", NOBODY], 2, /KISEKI_TENANT/],
  [["mount", path("mnt"), "--data-addr", NOBODY, "--tenant", "other"], 2, /no credentials of tenant other .* use --credentials/],
  [["mount", path("mnt"), ...MOUNT, "--tenant", "other"], 4, /credentials of tenant acme, not of other/],
  [["mount", path("mnt"), "--data-addr", NOBODY, "--credentials", path("nosuch.json")], 1, /nosuch.json: no such file/],
  [["mount", path("mnt"), "--data-addr", NOBODY, "--credentials", path("sealed.json")], 2, /no terminal to ask on: use --passphrase-file/],
  [["umount", path("mnt")], 1, /not a kiseki mount/],
  [["umount", path("missing")], 1, /missing: no such directory; see: findmnt/],
  [["cache", "stats", path("missing")], 1, /missing: no such directory; see: findmnt/],
  [["namespace", "list", "--data-addr", "127.0.0.1:99999", "--credentials", path("acme.json")], 2, /ports from 1 to 65535/],
  [["namespace", "list", "--data-addr", NOBODY, "--credentials", path("acme.json"), "--tenant", "other"], 4, /for tenant acme, not other/],
  [["tenant", "renew", "other", "--ca", path("node/pki"), "--credentials", path("acme.json")], 4, /for tenant acme, not other/],
  [["tenant", "create", "x", "--ca", path("node/pki"), "--out", path("missing/x.json")], 1, /missing: no such directory; create it with/],
  [["mout", path("mnt")], 2, /unknown command 'mout' \(Did you mean mount\?\)/],
  [["namespace", "list", "--data-addr", NOBODY, "--credentials", path("acme.json")], 3, /connection refused; is the storage node running/],
  [["tenant", "create", "acme", "--ca", path("node/pki"), "--out", path("again.json")], 1, /tenant acme exists already/],
  [["tenant", "create", "x", "--ca", path("node/pki"), "--out", path("acme.json")], 1, /already exists/],
  [["tenant", "list", "--ca", path("mnt")], 1, /no such file/],
  [["serve", "--data-dir", path("node")], 1, /in use by another kiseki serve/],
];
for (const [args, status, message] of CASES) {
  test(`${args[0]}: exit status ${status}, ${message.source}`, () => {
    const result = kiseki(...args);
    expect(result.err).toMatch(message);
    expect(result.err).toMatch(failureText(".+", { hasUsage: /KISEKI_DATA_ADDR|unknown command/.test(message.source) }));
    expect(result.status).toBe(status);
  });
}

test("an invalid tenant name is a usage error in every command", () => {
  const ca = ["--ca", path("node/pki")];
  const node = ["--data-addr", NOBODY];
  for (const args of [
    ["tenant", "create", "Acme!", ...ca, "--out", path("new.json")],
    ["tenant", "renew", "Acme!", ...ca, "--credentials", path("acme.json")],
    ["tenant", "revoke", "Acme!", ...ca, "--all"],
    ["tenant", "rotate", "Acme!", ...node, "--credentials", path("acme.json")],
    ["tenant", "limit", "Acme!", "--data-dir", path("node")],
    ["tenant", "shred", "Acme!", ...node, ...ca, "--yes"],
    ["namespace", "list", ...node, "--tenant", "Acme!"],
    ["mount", path("mnt"), ...node, "--tenant", "Acme!"],
  ]) {
    const { status, err } = kiseki(...args);
    expect({ args, status, err }).toEqual({ args, status: 2, err: expect.stringMatching(/^kiseki: .*tenant.*\n$/) });
  }
});

test("help works before or after a command's name, and is an error for an unknown command", () => {
  const help = kiseki("tenant", "create", "--help");
  expect(help).toMatchObject({ status: 0, err: "", out: expect.stringContaining("Usage: kiseki tenant create") });
  expect(kiseki("help", "tenant", "create")).toEqual(help);
  expect(kiseki("--help", "tenant", "create")).toEqual(help);
  expect(kiseki("help")).toEqual(kiseki("--help"));
  for (const args of [
    ["nosuch", "--help"],
    ["help", "nosuch"],
    ["tenant", "nosuch", "--help"],
  ]) {
    expect(kiseki(...args)).toMatchObject({
      status: 2,
      out: "",
      err: expect.stringMatching(failureText("unknown command 'nosuch'; see: .*--help", { hasUsage: true })),
    });
  }
});

test("a node whose dashboard port is busy leaves no data directory behind", () => {
  const refused = kiseki("serve", "--data-dir", path("paged-node"), "--listen", "127.0.0.1:0", "--http", address);
  expect(refused).toMatchObject({ status: 1, err: expect.stringContaining("is already in use") });
  expect(existsSync(path("paged-node"))).toBe(false);
});

test("a malformed --tenant is also a usage error in commands that contact a node", () => {
  expect(kiseki("clients", "--data-addr", address, "--tenant", "B/ad")).toMatchObject({
    status: 2,
    err: expect.stringContaining("not a tenant name"),
  });
});

test("a node that can't listen leaves no data directory behind", () => {
  for (const [listen, message] of [
    [address, /address already in use/],
    ["nosuch.invalid:9100", /no such host/],
    ["127.0.0.1:99999", /a port up to 65535/],
  ] as const) {
    const { status, err } = kiseki("serve", "--data-dir", path("new-node"), "--listen", listen);
    expect(err).toMatch(message);
    expect(status).toBeGreaterThan(0);
    expect(existsSync(path("new-node"))).toBe(false);
  }
});

test("credentials that others may read are refused", () => {
  writeFileSync(path("open.json"), readFileSync(path("acme.json")));
  chmodSync(path("open.json"), 0o644);
  const result = kiseki("mount", path("mnt"), "--data-addr", NOBODY, "--credentials", path("open.json"));
  expect(result).toMatchObject({ status: 1, err: expect.stringContaining("chmod 600") });
});

test("options are read from the environment, and messages name the variable", () => {
  const env = { KISEKI_DATA_ADDR: NOBODY, KISEKI_CREDENTIALS: path("acme.json"), KISEKI_CACHE_META_TTL_MS: "soon" };
  expect(run([KISEKI, "mount", path("mnt")], env)).toMatchObject({
    status: 2,
    err: expect.stringMatching(/^kiseki: KISEKI_CACHE_META_TTL_MS: /),
  });
});

test("a tenant has the namespace default, and can create and delete others", () => {
  const namespace = (...args: string[]) => kiseki("namespace", ...args, "--data-addr", address, "--credentials", path("acme.json"));
  expect(namespace("list")).toMatchObject({ status: 0, out: "default\n" });
  expect(namespace("create", "photos").status).toBe(0);
  expect(namespace("create", "photos")).toMatchObject({ status: 1, err: expect.stringContaining("photos") });
  expect(namespace("list").out).toBe("default\nphotos\n");
  expect(namespace("delete", "photos").status).toBe(0);
  expect(namespace("delete", "photos")).toMatchObject({ status: 1, err: expect.stringContaining("kiseki namespace list") });
});

test("a tenant of another cluster is refused: exit status 4", async () => {
  const other = Bun.spawn([KISEKI, "serve", "--data-dir", path("other"), "--listen", "127.0.0.1:0"], {
    stdout: "ignore",
    stderr: "ignore",
  });
  await until(() => existsSync(path("other/listen")));
  other.kill();
  expect(await other.exited).toBe(0);
  expect(kiseki("tenant", "create", "acme", "--ca", path("other/pki"), "--out", path("foreign.json")).status).toBe(0);
  const result = kiseki("namespace", "list", "--data-addr", address, "--credentials", path("foreign.json"));
  expect(result).toMatchObject({ status: 4, err: expect.stringContaining("do the credentials belong to this cluster") });
});

test("a plain HTTP service on the node's port is named as the cause", async () => {
  const respond = (socket: Bun.Socket) => void socket.write("HTTP/1.1 400 Bad Request\r\n\r\n");
  using other = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data: respond } });
  const list = ["namespace", "list", "--data-addr", `127.0.0.1:${other.port}`, "--credentials", path("foreign.json")];
  expect(await Bun.spawn([KISEKI, ...list], { stderr: "pipe" }).stderr.text()).toMatch(/does not speak TLS; .* has that port\n$/);
});

test("credentials are created with mode 0600, and the node never sees the key that encrypts the data", () => {
  expect(statSync(path("acme.json")).mode & 0o777).toBe(0o600);
  const { kek } = JSON.parse(readFileSync(path("acme.json"), "utf8"));
  const found = Bun.spawnSync(["grep", "-rlF", kek, path("node")]);
  expect(found.stdout.toString()).toBe("");
  expect(JSON.parse(readFileSync(path("sealed.json"), "utf8"))).not.toHaveProperty("kek");
});

test("as mount.kiseki the binary takes the arguments of mount(8) and exits with its statuses", () => {
  symlinkSync(KISEKI, path("mount.kiseki"));
  const mount = (...args: string[]) => run([path("mount.kiseki"), ...args]);
  expect(mount()).toMatchObject({ status: 1, err: expect.stringContaining("usage: mount -t kiseki") });
  expect(mount("node", path("mnt"))).toMatchObject({ status: 1, err: expect.stringContaining("HOST:PORT[,HOST:PORT]/TENANT[/NAMESPACE]") });
  const options = `rw,_netdev,nofail,x-systemd.automount,credentials=${path("acme.json")}`;
  expect(mount(`${NOBODY}/acme`, path("mnt"), "-o", `${options},colour=red`).status).toBe(1);
  expect(mount(`${NOBODY}/acme`, path("mnt"), "-s", "-f", "-o", `${options},colour=red`)).toEqual({ status: 0, out: "", err: "" });
  expect(mount(`${NOBODY}/acme`, path("missing"), "-o", options).status).toBe(32);
});
