/** These tests run against a server on loopback that speaks the protocols of AWS's metadata services, which exist only there. */
import { afterEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Role } from "./s3-role.ts";

const ROLES = "/latest/meta-data/iam/security-credentials/";
const HOUR_MS = 3_600_000;

/** The provider chain reads the process's environment. It must contact only the test's server. */
function use(environment: Record<string, string>): Record<string, string> {
  const all = {
    AWS_SHARED_CREDENTIALS_FILE: "/nonexistent",
    AWS_CONFIG_FILE: "/nonexistent",
    AWS_EC2_METADATA_DISABLED: "true",
    ...environment,
  };
  for (const name of Object.keys(process.env)) if (name.startsWith("AWS_")) delete process.env[name];
  Object.assign(process.env, all);
  return all;
}
afterEach(() => void use({}));

function service(lifeMs: number) {
  const state = { key: "first", asked: 0, isBroken: false };
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    async fetch(request) {
      const { url, method, headers } = request;
      const { pathname } = new URL(url);
      if (pathname === "/bucket/object")
        return headers.get("x-amz-security-token") === `token-${state.key}`
          ? new Response("content")
          : new Response("<Error><Code>ExpiredToken</Code></Error>", { status: 400 });
      if (pathname === "/" && method === "POST") {
        if (new URLSearchParams(await request.text()).get("WebIdentityToken") !== "jwt")
          return new Response("<ErrorResponse><Error><Code>InvalidIdentityToken</Code></Error></ErrorResponse>", { status: 400 });
        state.asked++;
        const keys = `<AccessKeyId>${state.key}</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>token-${state.key}</SessionToken>`;
        const result = `<Credentials>${keys}<Expiration>${new Date(Date.now() + lifeMs).toISOString()}</Expiration></Credentials>`;
        const name = "AssumeRoleWithWebIdentity";
        return new Response(`<${name}Response><${name}Result>${result}</${name}Result></${name}Response>`);
      }
      if (pathname === "/latest/api/token" && method === "PUT" && headers.has("x-aws-ec2-metadata-token-ttl-seconds"))
        return new Response("pass");
      if (headers.get(pathname === "/container" ? "authorization" : "x-aws-ec2-metadata-token") !== "pass")
        return new Response("", { status: 401 });
      if (pathname === ROLES) return new Response("storage");
      if (pathname !== `${ROLES}storage` && pathname !== "/container") return new Response("", { status: 404 });
      state.asked++;
      if (state.isBroken) return new Response("hushhush");
      return Response.json({
        AccessKeyId: state.key,
        SecretAccessKey: "secret",
        Token: `token-${state.key}`,
        Expiration: new Date(Date.now() + lifeMs),
      });
    },
  });
  const { origin } = server.url;
  const directory = mkdtempSync(join(tmpdir(), "kiseki-role-"));
  writeFileSync(join(directory, "token"), "jwt");
  return {
    state,
    origin,
    instance: { AWS_EC2_METADATA_SERVICE_ENDPOINT: origin, AWS_EC2_METADATA_DISABLED: "false" },
    "web identity": {
      AWS_WEB_IDENTITY_TOKEN_FILE: join(directory, "token"),
      AWS_ROLE_ARN: "arn:aws:iam::123456789012:role/storage",
      AWS_ENDPOINT_URL_STS: origin,
    },
    container: {
      AWS_CONTAINER_CREDENTIALS_FULL_URI: `${origin}/container`,
      AWS_CONTAINER_AUTHORIZATION_TOKEN: "pass",
    },
    [Symbol.dispose]() {
      void server.stop(true);
      rmSync(directory, { recursive: true });
    },
  };
}

test.each(["instance", "container", "web identity"] as const)("concurrent requests fetch the role of the %s once", async (kind) => {
  using aws = service(HOUR_MS);
  use(aws[kind]);
  const role = new S3Role("us-east-1");
  for (const keys of await Promise.all([role.keys(), role.keys()]))
    expect(keys).toEqual({ accessKeyId: "first", secretAccessKey: "secret", sessionToken: "token-first" });
  expect(aws.state.asked).toBe(1);
});

test("credentials are renewed before they expire, and stay in use while the service fails", async () => {
  using aws = service(200_000);
  use(aws.instance);
  const role = new S3Role();
  await role.keys();
  Object.assign(aws.state, { isBroken: true, key: "second" });
  for (; aws.state.asked < 2; await Bun.sleep(50)) expect((await role.keys()).accessKeyId).toBe("first");
  aws.state.isBroken = false;
  await until(async () => (await role.keys()).accessKeyId === "second");
});

test("requests refused for expired credentials are all retried with new ones", async () => {
  using aws = service(HOUR_MS);
  const client = new S3Client({ bucket: "bucket", endpoint: aws.origin, region: "us-east-1" }, new S3Credentials(null, use(aws.instance)));
  const get = async () => (await client.send({ method: "GET", key: "object" })).status;
  await get();
  aws.state.key = "second";
  // Waits out the minimum interval between two requests to the service.
  await Bun.sleep(1_100);
  expect(await Promise.all([get(), get(), get()])).toEqual([200, 200, 200]);
});

test("a failure names its cause and does not quote the response", async () => {
  using aws = service(HOUR_MS);
  aws.state.isBroken = true;
  use(aws.instance);
  expect(await new S3Role().keys().catch(String)).toEndWith("(role lookup: SyntaxError)");
  writeFileSync(use(aws["web identity"]).AWS_WEB_IDENTITY_TOKEN_FILE, "forged");
  expect(await new S3Role("us-east-1").keys().catch(String)).toEndWith("(role lookup: InvalidIdentityTokenException)");
});

test("keys in the environment win over a profile, and a profile without keys falls back to a role", async () => {
  using aws = service(HOUR_MS);
  const file = `${aws["web identity"].AWS_WEB_IDENTITY_TOKEN_FILE}.ini`;
  writeFileSync(file, "[other]\naws_access_key_id = other\naws_secret_access_key = secret\n", { mode: 0o600 });
  const idOf = async (environment) => (await new S3Credentials(null, use(environment)).keys()).accessKeyId;
  const withFile = { ...aws.container, AWS_SHARED_CREDENTIALS_FILE: file };
  expect(await idOf(withFile)).toBe("first");
  expect(await idOf({ ...withFile, AWS_PROFILE: "other" })).toBe("other");
  expect(await idOf({ ...withFile, AWS_PROFILE: "other", AWS_ACCESS_KEY_ID: "own", AWS_SECRET_ACCESS_KEY: "secret" })).toBe("own");
});

test("a proxy from the environment is not used", async () => {
  using aws = service(HOUR_MS);
  const program = `console.log((await new (await import("./s3-role.ts")).S3Role().keys()).accessKeyId)`;
  const env = { ...use(aws.instance), HTTP_PROXY: "http://127.0.0.1:1", http_proxy: "http://127.0.0.1:1" };
  expect(await Bun.spawn([process.execPath, "-e", program], { cwd: import.meta.dir, env }).stdout.text()).toBe("first\n");
});
