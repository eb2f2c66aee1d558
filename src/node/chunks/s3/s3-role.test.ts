/** Against a server on loopback that speaks the protocols of AWS's metadata services, which exist only there. */
import { expect, test } from "bun:test";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Role } from "./s3-role.ts";

const ROLES = "/latest/meta-data/iam/security-credentials/";
const HOUR_MS = 3_600_000;

function service(lifeMs: number) {
  const state = { key: "first", asked: 0, isBroken: false };
  const server = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    fetch({ url, method, headers }) {
      const { pathname } = new URL(url);
      if (pathname === "/bucket/object")
        return headers.get("x-amz-security-token") === `token-${state.key}`
          ? new Response("content")
          : new Response("<Code>ExpiredToken</Code>", { status: 400 });
      if (pathname === "/latest/api/token" && method === "PUT" && headers.has("x-aws-ec2-metadata-token-ttl-seconds"))
        return new Response("pass");
      if (headers.get(pathname === "/container" ? "authorization" : "x-aws-ec2-metadata-token") !== "pass")
        return new Response("", { status: 401 });
      if (pathname === ROLES) return new Response("storage\n");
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
  return {
    state,
    origin,
    instance: { AWS_EC2_METADATA_SERVICE_ENDPOINT: origin, AWS_SHARED_CREDENTIALS_FILE: "/nonexistent" },
    container: {
      AWS_CONTAINER_CREDENTIALS_FULL_URI: `${origin}/container`,
      AWS_CONTAINER_AUTHORIZATION_TOKEN: "pass",
      AWS_EC2_METADATA_DISABLED: "true",
    },
    [Symbol.dispose]: () => void server.stop(true),
  };
}

test.each(["instance", "container"] as const)("the role of the %s is asked for once, by however many", async (kind) => {
  using aws = service(HOUR_MS);
  const role = new S3Role(aws[kind]);
  for (const keys of await Promise.all([role.keys(), role.keys()]))
    expect(keys).toEqual({ accessKeyId: "first", secretAccessKey: "secret", sessionToken: "token-first" });
  expect(aws.state.asked).toBe(1);
});

test("credentials are renewed before they end, and stay in use while the service fails", async () => {
  using aws = service(200_000);
  const role = new S3Role(aws.instance);
  await role.keys();
  Object.assign(aws.state, { isBroken: true, key: "second" });
  for (; aws.state.asked < 2; await Bun.sleep(50)) expect((await role.keys()).accessKeyId).toBe("first");
  aws.state.isBroken = false;
  while ((await role.keys()).accessKeyId !== "second") await Bun.sleep(50);
}, 30_000);

test("requests whose credentials the store calls expired are all repeated with new ones", async () => {
  using aws = service(HOUR_MS);
  const client = new S3Client({ bucket: "bucket", endpoint: aws.origin, region: "us-east-1" }, new S3Credentials(null, aws.instance));
  const get = async () => (await client.send({ method: "GET", key: "object" })).status;
  await get();
  aws.state.key = "second";
  // The pause between two questions to the service.
  await Bun.sleep(1_100);
  expect(await Promise.all([get(), get(), get()])).toEqual([200, 200, 200]);
}, 30_000);

test("failures quote no answer, and a container's token goes to no other host", async () => {
  using aws = service(HOUR_MS);
  aws.state.isBroken = true;
  expect(await new S3Role(aws.instance).keys().catch(String)).toEndWith("(asking for one: the answer can't be read)");
  const elsewhere = { ...aws.container, AWS_CONTAINER_CREDENTIALS_FULL_URI: "http://127.0.0.1.invalid/" };
  expect(await new S3Role(elsewhere).keys().catch(String)).toContain("must be http:// on loopback");
});

test("a proxy of the environment is not asked", async () => {
  using aws = service(HOUR_MS);
  const program = `console.log((await new (await import("./s3-role.ts")).S3Role(process.env).keys()).accessKeyId)`;
  const env = { ...aws.instance, HTTP_PROXY: "http://127.0.0.1:1", http_proxy: "http://127.0.0.1:1" };
  expect(await Bun.spawn([process.execPath, "-e", program], { cwd: import.meta.dir, env }).stdout.text()).toBe("first\n");
}, 30_000);
