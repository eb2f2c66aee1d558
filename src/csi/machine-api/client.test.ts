import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { makeCa, makeIdentity } from "#common/pki/testing/pki.ts";
import { ControllerClient, ControllerError } from "./client.ts";
import { REQUESTS } from "./messages.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-test-client-"));
const [caFile, tokenFile] = [join(directory, "ca.crt"), join(directory, "token")];
const { ca, cert, key } = await makeIdentity(await makeCa("controller"), { ip: "127.0.0.1" });
let requests = 0;
/** Responds with the status that the request names as its volume, and with the token as the error. */
const server = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  tls: { cert, key },
  async fetch(request) {
    requests++;
    const { volume } = REQUESTS.grant.parse(await request.json());
    return Response.json({ error: request.headers.get("authorization") }, { status: Number(volume) });
  },
});
const url = `https://127.0.0.1:${server.port}`;
afterAll(async () => {
  await server.stop(true);
  rmSync(directory, { recursive: true });
});

test("each call sends the current token, and tells a refusal from an outage", async () => {
  writeFileSync(caFile, ca);
  const client = new ControllerClient({ url, caFile, tokenFile });
  for (const [status, kind] of Object.entries({ 401: "refused", 403: "refused", 404: "not_found", 503: "unavailable" })) {
    writeFileSync(tokenFile, `token-${status}\n`);
    await expect(client.grant(status, true)).rejects.toMatchObject({ kind, message: `Bearer token-${status}` });
  }
});

test("the token goes only to a server with the expected certificate", async () => {
  const before = requests;
  const grant = (settings: object) => new ControllerClient({ url, caFile, tokenFile, ...settings }).grant("200", true);
  await expect(grant({ url: url.replace("https", "http") })).rejects.toThrow("grants need TLS");
  await expect(grant({ serverName: "other.svc" })).rejects.toBeInstanceOf(ControllerError);
  for (const text of [(await makeCa("other")).pem, ""]) {
    writeFileSync(caFile, text);
    await expect(grant({})).rejects.toMatchObject({ kind: "unavailable" });
  }
  expect(requests).toBe(before);
});
