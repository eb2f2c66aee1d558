/** Variables and files that configure a user's own Bun applications have no effect on kiseki. */
import { afterAll, expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { cleanUp, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { tlsFront } from "../support/stores/tls-front.ts";

afterAll(cleanUp);

const cwd = tempDirectory("project-");
const [preload, preloaded, debuggerSocket] = ["preload.js", "preloaded", "debugger.sock"].map((name) => join(cwd, name));
writeFileSync(preload, `require("fs").writeFileSync("${preloaded}", "")`);
writeFileSync(join(cwd, "bunfig.toml"), `preload = ["${preload}"]`);
writeFileSync(join(cwd, ".env"), "KISEKI_NAMESPACE=missing");
const env = {
  BUN_OPTIONS: `--hot --preload ${preload}`,
  BUN_BE_BUN: "1",
  BUN_INSPECT: `ws+unix://${debuggerSocket}`,
  BUN_INSPECT_PRELOAD: preload,
  BUN_FEATURE_FLAG_NO_ORPHANS: "1",
  NODE_OPTIONS: `--require ${preload}`,
  // Nothing listens there, and the control socket needs no proxy.
  http_proxy: "http://127.0.0.1:1",
};

test("a mount and its commands ignore them, and the command of kiseki run inherits them", async () => {
  const args = await mountArguments(await TestNode.start());
  const path = mountpoint();
  expect(await kiseki(["mount", path, ...args], { cwd, env })).toMatchObject({ status: 0, stderr: "" });
  await runOk("touch", [join(path, "file")]);
  expect(await kiseki(["cache", "stats", path], { cwd, env })).toMatchObject({ status: 0, stderr: "" });
  expect(await kiseki(["umount", path], { cwd, env })).toMatchObject({ status: 0, stderr: "" });
  const job = ["sh", "-c", `ls ${path}; echo "$BUN_OPTIONS"`];
  expect(await kiseki(["run", path, ...args, "--", ...job], { cwd, env })).toMatchObject({
    status: 0,
    stdout: `file\n${env.BUN_OPTIONS}\n`,
  });
  expect([existsSync(preloaded), existsSync(debuggerSocket)]).toEqual([false, false]);
});

test("NODE_TLS_REJECT_UNAUTHORIZED=0 does not make a node trust an object store's certificate", async () => {
  using store = Bun.serve({ hostname: "127.0.0.1", port: 0, fetch: () => new Response(null, { status: 403 }) });
  const front = await tlsFront(store.url.href, "127.0.0.1");
  const serve = ["serve", "--data-dir", join(tempDirectory(), "data"), "--listen", "127.0.0.1:0"];
  const keys = { AWS_ACCESS_KEY_ID: "id", AWS_SECRET_ACCESS_KEY: "secret", AWS_EC2_METADATA_DISABLED: "true" };
  const { status, stderr } = await kiseki([...serve, "--chunks", "s3://bucket/prefix", "--s3-endpoint", front.url], {
    env: { ...keys, NODE_TLS_REJECT_UNAUTHORIZED: "0" },
  });
  expect([status, stderr, front.receivedBytes]).toEqual([1, expect.stringMatching(/certificate .* is not trusted/), 0]);
});
