/** Responses that radosgw cannot be made to give: those of Amazon, of proxies, and of stores with fewer features. */
import { expect, test } from "bun:test";
import { bucketUrl, redirectTarget } from "./s3-address.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { listObjects } from "./s3-list.ts";
import { S3Objects } from "./s3-objects.ts";
import { S3Place } from "./s3-place.ts";

function store(fetch: (request: Request) => Response | Promise<Response>) {
  const server = Bun.serve({ hostname: "127.0.0.1", port: 0, fetch });
  const credentials = new S3Credentials(null, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" });
  const { origin } = server.url;
  const client = new S3Client({ bucket: "b", endpoint: origin, region: "us-east-1" }, credentials);
  return { client, origin, [Symbol.dispose]: () => void server.stop(true) };
}

const error = (status: number, code: string, more = "", headers = {}) =>
  new Response(`<Error><Code>${code}</Code>${more}</Error>`, { status, headers });
const page = (key: string, more = "") => `<ListBucketResult>${more}<Contents><Key>${key}</Key><Size>1</Size></Contents></ListBucketResult>`;
const keysOf = async (client: S3Client) => (await Array.fromAsync(listObjects(client, ""))).map(({ key }) => key);
const textOf = async (client: S3Client) => Buffer.from((await client.send({ method: "GET", key: "k" })).bytes).toString();

test("a listing that a proxy compresses is read, and its escaped continuation token is returned intact", async () => {
  using s3 = store(({ url }) => {
    const isSecond = new URL(url).searchParams.get("continuation-token") === 'a&b+"';
    const xml = isSecond
      ? page("1e5")
      : page("007", "<IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b+&#34;</NextContinuationToken>");
    return new Response(Bun.gzipSync(xml), { headers: { "content-encoding": "gzip" } });
  });
  expect(await keysOf(s3.client)).toEqual(["007", "1e5"]);
});

test.each([page("k").slice(0, -20), "", "<ListBucketResult>", "<html>sign in</html>", page("k", "<IsTruncated>true</IsTruncated>")])(
  "an incomplete listing is requested again: %s",
  async (xml) => {
    const responses = [xml, page("whole")];
    using s3 = store(() => new Response(responses.shift()));
    expect(await keysOf(s3.client)).toEqual(["whole"]);
  },
);

test.each([
  ["a redirect", () => error(301, "PermanentRedirect", "", { "x-amz-bucket-region": "eu-west-1" })],
  ["a rejected signature", () => error(400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>")],
])("the region is learned once from %s", async (_, reject) => {
  let rejected = 0;
  using s3 = store(({ headers }) => {
    if (headers.get("authorization")?.includes("/eu-west-1/s3/")) return new Response("content");
    rejected++;
    return reject();
  });
  expect([await textOf(s3.client), await textOf(s3.client), rejected]).toEqual(["content", "content", 1]);
});

test("a temporary redirect is followed with the body, and a loop of redirects ends", async () => {
  using target = store(async (request) => new Response(`${request.method} ${await request.text()}`));
  using s3 = store(({ url }) => Response.redirect(url.endsWith("/loop") ? url : `${target.origin}/b/k`, 307));
  const { bytes } = await s3.client.send({ method: "PUT", key: "k", body: Buffer.from("body") });
  expect(Buffer.from(bytes).toString()).toBe("PUT body");
  expect(await s3.client.send({ method: "GET", key: "loop" }).catch(String)).toContain("refused: 307");
});

test("a redirect never drops encryption", () => {
  const target = (from: string, location: string) => redirectTarget(new URL(from), 307, new Headers({ location }))?.href ?? null;
  expect(target("https://a.example/", "https://b.example/")).toBe("https://b.example/");
  expect(target("https://a.example/", "http://b.example/")).toBeNull();
  expect(target("http://127.0.0.1/", "http://b.example/")).toBeNull();
  expect(target("http://a.example/", "file:///etc/passwd")).toBeNull();
});

test("a bucket whose name is not a DNS label is addressed by path on Amazon S3", () => {
  const url = (bucket: string, region = "eu-west-1") => bucketUrl({ bucket, endpoint: null, region });
  expect(url("data")).toBe("https://data.s3.eu-west-1.amazonaws.com/");
  expect(url("data.example.org")).toBe("https://s3.eu-west-1.amazonaws.com/data.example.org/");
  expect(url("data", "cn-north-1")).toBe("https://data.s3.cn-north-1.amazonaws.com.cn/");
  expect(url("data", "eusc-de-east-1")).toBe("https://data.s3.eusc-de-east-1.amazonaws.eu/");
  expect(url("data", "us-gov-west-1")).toBe("https://data.s3.us-gov-west-1.amazonaws.com/");
  expect(url("data", "us-iso-east-1")).toBe("https://data.s3.us-iso-east-1.c2s.ic.gov/");
  expect(url("data", "us-isob-east-1")).toBe("https://data.s3.us-isob-east-1.sc2s.sgov.gov/");
  expect(url("data", "eu-isoe-west-1")).toBe("https://data.s3.eu-isoe-west-1.cloud.adc-e.uk/");
  expect(url("a.b", "us-isof-south-1")).toBe("https://s3.us-isof-south-1.csp.hci.ic.gov/a.b/");
});

test("a proxy's 404 page does not mean that a chunk is missing", async () => {
  using s3 = store(() => new Response("404 page not found", { status: 404 }));
  expect(await new S3Objects(s3.client, "").stat("ab").catch(String)).toContain("refused: 404");
});

test("MinIO's quota error means that the store is full", async () => {
  using s3 = store(() => error(400, "XMinioAdminBucketQuotaExceeded"));
  expect(await s3.client.send({ method: "PUT", key: "k" }).catch(({ code }) => code)).toBe("no_space");
});

test("a store that rejects conditional writes still gets its mark", async () => {
  let stored = null;
  using s3 = store(async (request) => {
    if (request.headers.has("if-none-match")) return error(501, "NotImplemented");
    stored = await request.text();
    return new Response();
  });
  await new S3Place(s3.client, "").setMark("mark");
  expect(stored).toBe("mark");
});

test("a denied read is not a missing object, and the error names the permission to list", async () => {
  using s3 = store(() => error(403, "AccessDenied"));
  expect(await new S3Place(s3.client, "").mark().catch(String)).toContain("s3:ListBucket on the whole bucket");
  expect(await s3.client.send({ method: "PUT", key: "k" }).catch(String)).toEndWith("lack permission (403 AccessDenied)");
});
