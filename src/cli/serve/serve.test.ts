// @needs build
/** serve, tenant and namespace as a user runs them: their output, messages and exit statuses. */

import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, watch, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { KISEKI } from "#test/support/resources.ts";
import { failureText } from "#test/support/usage.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-cli-"));
const dataDir = join(directory, "data");
const pki = join(dataDir, "pki");
const credentials = join(directory, "acme.json");
let node: ReturnType<typeof Bun.spawn>;
let address: string;

async function kiseki(...args: string[]): Promise<{ exitCode: number; out: string; err: string }> {
  const child = Bun.spawn([KISEKI, ...args], { stdout: "pipe", stderr: "pipe", env: { PATH: process.env.PATH ?? "" } });
  const [out, err] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text()]);
  return { exitCode: await child.exited, out, err };
}
const namespace = (...args: string[]) => kiseki("namespace", ...args, "--data-addr", address, "--credentials", credentials);

beforeAll(async () => {
  node = Bun.spawn([KISEKI, "serve", "--data-dir", dataDir, "--listen", "127.0.0.1:0", "--log-level", "error"], {
    stdout: "pipe",
    stderr: "inherit",
  });
  const reader = (node.stdout as ReadableStream<Uint8Array>).getReader();
  const line = new TextDecoder().decode((await reader.read()).value);
  address = /^kiseki: serving on (127\.0\.0\.1:\d+), data in /.exec(line)?.[1] ?? line;
});
afterAll(async () => {
  node.kill("SIGTERM");
  await node.exited;
  rmSync(directory, { recursive: true });
});

test("serve says where it listens, on standard output and in DIR/listen", () => {
  expect(readFileSync(join(dataDir, "listen"), "utf8")).toBe(`${address}\n`);
});

test("DIR/listen does not appear before the port of --http is open", async () => {
  const data = join(directory, "with-page");
  const args = ["serve", "--data-dir", data, "--listen", "127.0.0.1:0"];
  // A first start would check the port before it opens anything.
  const first = Bun.spawn([KISEKI, ...args], { stderr: "ignore" });
  await until(() => existsSync(join(data, "listen")));
  first.kill("SIGTERM");
  await first.exited;

  const changed = new Set();
  const watcher = watch(data, (_, name) => changed.add(name));
  const { exitCode, err } = await kiseki(...args, "--http", address);
  writeFileSync(join(data, "last"), "");
  await until(() => changed.has("last"));
  watcher.close();
  expect([exitCode, err]).toEqual([1, expect.stringContaining("--http")]);
  expect([...changed].filter((name) => String(name).includes("listen"))).toEqual([]);
});

describe("serve refuses, in one line", () => {
  test("an address in use", async () => {
    const { exitCode, err } = await kiseki("serve", "--data-dir", join(directory, "second"), "--listen", address);
    expect([exitCode, err]).toEqual([1, `kiseki: ${address}: address already in use; give another --listen\n`]);
  });
  test("a directory that holds something else", async () => {
    const { exitCode, err } = await kiseki("serve", "--data-dir", directory, "--listen", "127.0.0.1:0");
    expect([exitCode, err]).toEqual([1, `kiseki: ${directory}: holds files that are not kiseki's; give an empty or a new directory\n`]);
  });
  test.each([
    ["--listen", "nowhere:99999"],
    ["--gc-grace", "soon"],
    ["--log-level", "loud"],
  ])("%s %s", async (option, value) => {
    const { exitCode, err } = await kiseki("serve", "--data-dir", join(directory, "third"), option, value);
    expect(exitCode).toBe(2);
    // An unknown choice is a usage error, like an unknown option.
    expect(err).toMatch(failureText(`.*${option}.*`, { hasUsage: option === "--log-level" }));
    expect(existsSync(join(directory, "third"))).toBeFalse();
  });
  test("to verify a directory that is in use or not a data directory", async () => {
    expect(await kiseki("serve", "--data-dir", join(directory, "none"), "--verify")).toMatchObject({
      exitCode: 1,
      err: expect.stringContaining("not a storage node"),
    });
    expect(await kiseki("serve", "--data-dir", dataDir, "--verify")).toMatchObject({
      exitCode: 1,
      err: expect.stringContaining("in use by another"),
    });
  });
});

describe("tenant", () => {
  test("create writes private credentials and never overwrites them; list shows them", async () => {
    expect(await kiseki("tenant", "create", "acme", "--ca", pki, "--out", credentials)).toMatchObject({ exitCode: 0, err: "" });
    expect(statSync(credentials).mode & 0o777).toBe(0o600);
    const list = await kiseki("tenant", "list", "--ca", pki);
    expect([list.exitCode, list.out]).toEqual([0, expect.stringMatching(/^acme\t/)]);
    const again = await kiseki("tenant", "create", "acme", "--ca", pki, "--out", join(directory, "again.json"));
    expect(again).toMatchObject({ exitCode: 1, err: expect.stringContaining("acme exists already") });
    expect(existsSync(join(directory, "again.json"))).toBeFalse();
    const over = await kiseki("tenant", "create", "other", "--ca", pki, "--out", credentials);
    expect(over).toMatchObject({ exitCode: 1, err: expect.stringContaining("already exists") });
  });

  test("create takes a passphrase from a file", async () => {
    const file = join(directory, "passphrase");
    writeFileSync(file, "correct horse\n", { mode: 0o600 });
    const sealed = join(directory, "sealed.json");
    expect((await kiseki("tenant", "create", "sealed", "--ca", pki, "--out", sealed, "--passphrase-file", file)).exitCode).toBe(0);
    expect(readFileSync(sealed, "utf8")).toContain("sealedKek");
    const listed = await kiseki("namespace", "list", "--data-addr", address, "--credentials", sealed, "--passphrase-file", file);
    expect(listed).toEqual({ exitCode: 0, out: "default\n", err: "" });
  });

  test.each([
    [["create", "Bad Name", "--ca", pki, "--out", join(directory, "x.json")], 2, "not a tenant name"],
    [["create", "x", "--ca", pki, "--out", join(directory, "x.json"), "--days", "0"], 2, "--days"],
    [["create", "x", "--ca", join(directory, "none"), "--out", join(directory, "x.json")], 1, "no such file"],
    [["list", "--ca", join(directory, "none")], 1, "no such file"],
    [["create", "x", "--ca", pki], 2, "--out"],
  ] as const)("%p fails", async (args, status, message) => {
    const { exitCode, err } = await kiseki("tenant", ...args);
    expect([exitCode, err.split("\n").length]).toEqual([status, args.includes("--out") || status !== 2 ? 2 : 4]);
    expect(err).toContain(message);
    expect(existsSync(join(directory, "x.json"))).toBeFalse();
  });
});

describe("namespace", () => {
  test("create, list, delete", async () => {
    expect(await namespace("list")).toEqual({ exitCode: 0, out: "default\n", err: "" });
    expect(await namespace("create", "data")).toEqual({ exitCode: 0, out: expect.stringContaining("created namespace data"), err: "" });
    expect((await namespace("list")).out).toBe("data\ndefault\n");
    expect(await namespace("create", "data")).toMatchObject({ exitCode: 1, err: "kiseki: namespace data exists\n" });
    expect(await namespace("delete", "data")).toEqual({ exitCode: 0, out: expect.stringContaining("is deleted"), err: "" });
    expect((await namespace("delete", "data")).exitCode).toBe(1);
    expect((await namespace("create", "../data")).exitCode).toBe(2);
  });

  test("an unreachable node, and credentials of another cluster", async () => {
    expect((await kiseki("namespace", "list", "--data-addr", "127.0.0.1:1", "--credentials", credentials)).exitCode).toBe(3);
    expect((await kiseki("namespace", "list", "--data-addr", address)).exitCode).toBe(2);
    const elsewhere = join(directory, "elsewhere");
    const other = Bun.spawn([KISEKI, "serve", "--data-dir", elsewhere, "--listen", "127.0.0.1:0"], { stderr: "ignore" });
    await until(() => existsSync(join(elsewhere, "listen")));
    const foreign = join(directory, "foreign.json");
    await kiseki("tenant", "create", "acme", "--ca", join(elsewhere, "pki"), "--out", foreign);
    const result = await kiseki("namespace", "list", "--data-addr", address, "--credentials", foreign);
    other.kill("SIGTERM");
    await other.exited;
    expect(result.exitCode).toBe(4);
  });
});
