/** Warnings and errors that quote the command line leave passwords out. Every case fails before it connects to anything. */
import { expect, test } from "bun:test";
import { join } from "node:path";

const MAIN = join(import.meta.dir, "../../main.ts");
const PLAIN = "https://127.0.0.1:1";
const SECRET = "https://root:hunter2/a@hunter2@127.0.0.1:1";

test.each([
  [["cluster", "init", "--etcd", SECRET, "--etcd", PLAIN], "--etcd takes one value: using the last\n"],
  [["cluster", "init", "--etcd", PLAIN, "--etcd", SECRET], "--etcd takes one value: using the last\n"],
  [["cluster", "init", "--etcd", "root:hunter2 x@127.0.0.1:1", "--etcd", PLAIN], "--etcd takes one value: using the last\n"],
  [["cluster", "init", "--etcd-user", "root:hunter2", "--etcd-user", "root"], "--etcd-user takes one value: using the last\n"],
  [["cluster", "init", "--etcd", PLAIN, "--etcd", `${PLAIN}0`], `--etcd takes one value: using ${PLAIN}0, not ${PLAIN}\n`],
  [["backup", "--s3-endpoint", SECRET, "--s3-endpoint", PLAIN], "--s3-endpoint takes one value: using the last\n"],
  [["tenant", "revoke", "t", "--label", "alice", "--label", "alice@*"], "run the command once for each label"],
  [["du", ".", `--etcd=${SECRET}`], "unknown option '--etcd=https://root:***@127.0.0.1:1'"],
  [["restore", "--list", "--from", SECRET], "--from: expected a directory, or s3://BUCKET/PREFIX"],
  [["restore", "--list", "--from", `./${SECRET}`], "https:/root:***@127.0.0.1:1: no such directory"],
  [["namespace", "list", "--data-addr", SECRET], "--data-addr https://root:***@127.0.0.1:1: expected HOST:PORT"],
])("%j prints no password", (args, expected) => {
  const stderr = Bun.spawnSync([process.execPath, MAIN, ...args], { env: { PATH: process.env.PATH ?? "" } }).stderr.toString();
  expect(stderr).toContain(expected);
  expect(stderr).not.toContain("hunter2");
});
