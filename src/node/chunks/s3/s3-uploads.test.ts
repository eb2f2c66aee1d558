/** What an upload carries, for each way in which a store treats checksums. No server for tests has Amazon's rule for Object Lock. */
import { expect, spyOn, test } from "bun:test";
import { createHash, randomBytes } from "node:crypto";
import { crc32 } from "node:zlib";
import { S3Store } from "#node/recovery/backup/s3-store.ts";
import { objectRecords } from "../objects/object-records.ts";
import { trailerOf } from "../trailer.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Place } from "./s3-place.ts";

interface Behaviour {
  readonly crc: "checked" | "ignored" | "rejected" | "miscalculated";
  readonly isLocked?: boolean;
}

const NAME = "ab".repeat(32);
const BODY = randomBytes(1_000);
const refusal = (code: string, status = 400) => new Response(`<Error><Code>${code}</Code></Error>`, { status });

/** Takes the place of fetch. */
function bucket(scheme: string, { crc, isLocked = false }: Behaviour) {
  const objects = new Map<string, Buffer>();
  /** The checksums that each stored object's request had, except for probes. */
  const forms: string[] = [];
  const state = { corruptions: 0, probes: 0 };
  const respond = async (url: URL, { method, headers, body }: { method: string; headers: Headers; body?: Uint8Array }) => {
    const isProbe = url.pathname.includes("_probe");
    if (isProbe) state.probes++;
    if (method === "DELETE") objects.delete(url.pathname);
    if (method !== "PUT") return method === "GET" ? refusal("NoSuchKey", 404) : new Response(null, { status: 204 });
    const bytes = Buffer.from(body ?? []);
    if (!isProbe && state.corruptions > 0) bytes.fill(state.corruptions--, 0, 8);
    const [sha256, sum, md5] = ["x-amz-content-sha256", "x-amz-checksum-crc32", "content-md5"].map((name) => headers.get(name));
    const isSigned = sha256 !== "UNSIGNED-PAYLOAD";
    if (sum !== null && crc === "rejected") return refusal("NotImplemented", 501);
    if (isLocked && sum === null && md5 === null) return refusal("InvalidRequest");
    if (isSigned && sha256 !== createHash("sha256").update(bytes).digest("hex")) return refusal("XAmzContentSHA256Mismatch");
    if (md5 !== null && md5 !== createHash("md5").update(bytes).digest("base64")) return refusal("BadDigest");
    if (sum !== null && crc !== "ignored" && (crc === "miscalculated" || Buffer.from(sum, "base64").readUInt32BE() !== crc32(bytes)))
      return refusal("BadDigest");
    if (headers.has("if-none-match") && objects.has(url.pathname)) return refusal("PreconditionFailed", 412);
    objects.set(url.pathname, bytes);
    if (!isProbe) forms.push([isSigned && "sha256", sum && "crc32", md5 && "md5"].filter(Boolean).join(" "));
    return new Response();
  };
  const spy = spyOn(globalThis, "fetch").mockImplementation(respond);
  const credentials = new S3Credentials(null, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" });
  const client = new S3Client({ bucket: "b", endpoint: `${scheme}://127.0.0.1:1`, region: "us-east-1" }, credentials);
  return { client, place: new S3Place(client, "p"), objects, forms, state, [Symbol.dispose]: () => spy.mockRestore() };
}

test.each([
  ["https", { crc: "checked", isLocked: true }, "crc32"],
  ["http", { crc: "checked", isLocked: true }, "sha256 crc32"],
  ["https", { crc: "ignored", isLocked: true }, "sha256 crc32"],
  ["https", { crc: "rejected" }, "sha256"],
  ["https", { crc: "miscalculated" }, "sha256"],
  ["https", { crc: "rejected", isLocked: true }, "sha256 md5"],
] as const)("over %s to a store like %j, every upload has %s, and a corrupted one is sent again", async (scheme, behaviour, form) => {
  using s3 = bucket(scheme, behaviour);
  await s3.place.setMark("mark");
  await objectRecords(s3.place, "s3://b/p").put("claim", BODY);
  await new S3Store(s3.client, "backups").put("manifest", BODY);
  s3.state.corruptions = 1;
  expect(await s3.place.objects("t").create(NAME, BODY, trailerOf(BODY))).toBeTrue();
  expect([s3.state.corruptions, s3.objects.get(`/b/p/t/ab/${NAME}`)]).toEqual([0, Buffer.concat([BODY, trailerOf(BODY)])]);
  expect(s3.forms).toEqual([form, form, form, form]);
  expect([...s3.objects.keys()].filter((key) => key.includes("_probe"))).toEqual([]);
});

test("[GRANT-6] a store is probed once for all tenants, and its conditional writes again after ten minutes", async () => {
  using s3 = bucket("https", { crc: "checked" });
  const ask = () => Promise.all(["a", "b", "c"].map((tenant) => s3.place.objects(tenant).hasExclusiveCreate()));
  expect([await ask(), await ask(), s3.state.probes]).toEqual([[true, true, true], [true, true, true], 6]);
  const laterMs = performance.now() + 601_000;
  using _clock = spyOn(performance, "now").mockReturnValue(laterMs);
  await ask();
  expect(s3.state.probes).toBe(9);
});
