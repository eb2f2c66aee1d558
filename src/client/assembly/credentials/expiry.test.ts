import { afterEach, expect, setSystemTime, spyOn, test } from "bun:test";
import { createLogger } from "#common/log.ts";
import { describeCertificate, issueGrant, issueTenant, makeCa } from "#common/pki/certificates.ts";
import { CredentialsExpiry } from "./expiry.ts";

afterEach(() => setSystemTime());

const HOUR_MS = 3_600_000;
const ca = await makeCa("c");
const namespaces = [{ ns: "default", id: "00", isWritable: true, snapshot: null }];
const grantOf = async (lifetimeMs: number) => (await issueGrant(ca, { cluster: "c", tenant: "t", label: "", namespaces }, lifetimeMs)).cert;

/** Measures the expiry against a node at which `leftMs` of the certificate are left. null: the node cannot tell its time. */
async function expiryAt(cert: string, leftMs: number | null, connected = true): Promise<CredentialsExpiry> {
  const call = async () => {
    if (leftMs === null) throw new Error("unsupported");
    return { response: { nowMs: describeCertificate(cert).notAfter.getTime() - leftMs } };
  };
  const expiry = new CredentialsExpiry(cert, { call, connected, isUnauthorized: false, refusal: null }, createLogger("fatal"));
  await expiry.measure();
  return expiry;
}

async function statesAt(cert: string, ...leftMs: number[]): Promise<string[]> {
  // Some of the times are less than a second from the next state.
  using _ = spyOn(performance, "now").mockReturnValue(0);
  return await Promise.all(leftMs.map(async (ms) => (await expiryAt(cert, ms)).state));
}

test("[CRED-13] the node's clock decides the state, whatever the local one says", async () => {
  const cert = await grantOf(HOUR_MS);
  for (const skewMs of [-5 * HOUR_MS, 5 * HOUR_MS]) {
    setSystemTime(Date.now() + skewMs);
    expect(await statesAt(cert, 1_800_000, 600_000, 50_000, 9_000, 0)).toEqual(["valid", "expiring", "flushing", "closing", "expired"]);
    setSystemTime();
  }
});

test("[CRED-13] a short grant is writable for most of its life, and a tenant's certificate ends like a grant", async () => {
  expect(await statesAt(await grantOf(8_000), 5_000, 1_500, 500)).toEqual(["valid", "flushing", "closing"]);
  const { cert } = await issueTenant(ca, "c", "t", 365);
  expect(await statesAt(cert, HOUR_MS, 50_000, 9_000, 0)).toEqual(["valid", "flushing", "closing", "expired"]);
});

test("[CRED-13] a local clock that is far ahead does not stop a mount whose node does not tell its time", async () => {
  const cert = await grantOf(HOUR_MS);
  setSystemTime(Date.now() + 2 * HOUR_MS);
  expect([(await expiryAt(cert, null)).state, (await expiryAt(cert, null, false)).state]).toEqual(["expiring", "expired"]);
});

test("[CRED-13] a process that was frozen past the expiry accepts changes while it looks for new credentials", async () => {
  const expiry = await expiryAt(await grantOf(HOUR_MS), HOUR_MS);
  expiry.check();
  const thawedMs = performance.now() + 2 * HOUR_MS;
  using now = spyOn(performance, "now").mockReturnValue(thawedMs);
  expect(expiry.state).toBe("flushing");
  expiry.check();
  expect(expiry.state).toBe("flushing");
  now.mockReturnValue(thawedMs + 3_000);
  expect(expiry.state).toBe("expired");
  now.mockReturnValue(thawedMs + HOUR_MS);
  expect(expiry.state).toBe("expired");
});
