/** Commands of a user who has neither an account nor HOME, as in a container with an arbitrary user id. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { freePort } from "../support/free-port.ts";
import { cleanUp, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { runAs } from "../support/posix/users.ts";

const NOBODY = { uid: 54_321, groups: [] };
const directory = tempDirectory("no-home-");
let node: TestNode;

const tried = (script) => runAs(NOBODY, directory, `unset HOME XDG_STATE_HOME XDG_CONFIG_HOME; ${script}`);

beforeAll(async () => {
  node = await TestNode.start();
  await runOk("sh", ["-ec", `cp "$0" t.json; mkdir in mnt; echo text > in/file; chown -R ${NOBODY.uid} .`, await node.credentials("t")], {
    cwd: directory,
  });
});
afterAll(cleanUp);

test("sync and cat work", async () => {
  const connection = `--data-addr ${node.addr} --credentials t.json`;
  const script = `kiseki sync in kiseki://default/in ${connection} > /dev/null; kiseki cat kiseki://default/in/file ${connection}`;
  expect(await tried(script)).toMatchObject({ status: 0, stdout: "text\n" });
});

test("a mount in the background only warns about its log", async () => {
  const { status, stderr } = await tried(
    `TMPDIR=$PWD kiseki mount mnt --data-addr 127.0.0.1:${await freePort()} --connect-timeout 1 --credentials t.json`,
  );
  expect(stderr).toStartWith("kiseki: warning: this user has no home directory for the log, so ");
  // It has come as far as the connection.
  expect(status).toBe(3);
});

test.each([
  ["the environment", "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret"],
  ["a container's role", "AWS_CONTAINER_CREDENTIALS_FULL_URI=$store/role"],
])("a node signs its requests to S3 with the keys from %s", async (_, variables) => {
  const signatures = [];
  using store = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    fetch: ({ url, headers }) => {
      if (url.endsWith("/role"))
        return Response.json({ AccessKeyId: "id", SecretAccessKey: "secret", Token: "token", Expiration: "2100-01-01T00:00:00Z" });
      signatures.push(headers.get("authorization"));
      return new Response("<Error><Code>AccessDenied</Code></Error>", { status: 403 });
    },
  });
  const keys = `store=${store.url.origin}; export ${variables} AWS_EC2_METADATA_DISABLED=true`;
  const serve = "rm -rf data; kiseki serve --data-dir data --listen 127.0.0.1:0 --chunks s3://bucket/site --s3-endpoint $store";
  expect(await tried(`${keys}; ${serve}`)).toMatchObject({ status: 1, stderr: expect.stringContaining("s3://bucket") });
  expect(signatures[0]).toContain("Credential=id/");
});
