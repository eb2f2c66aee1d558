import { expect, test } from "bun:test";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type CertificateAndKey, issueOperator, issuePage, issuePerson, issueTenant, makeCa } from "#common/pki/certificates.ts";
import { freePort } from "#test/support/free-port.ts";
import { servePage } from "./serve-page.ts";

test("only this CA's operators are admitted, and a silent connection does not delay closing", async () => {
  const directory = mkdtempSync(join(tmpdir(), "page-"));
  const [ca, other] = [await makeCa("c"), await makeCa("c")];
  const page = await issuePage(ca, ["localhost"], 1);
  const certificateFile = join(directory, "page.pem");
  writeFileSync(certificateFile, page.key + page.cert + ca.cert, { mode: 0o600 });
  const port = await freePort();
  const errors: Error[] = [];
  const source = {
    metrics: async () => "numbers",
    data: () => ({}) as never,
    counters: () => ({}) as never,
    onError: (error: Error) => void errors.push(error),
  };
  let server = servePage({ host: "127.0.0.1", port, tokenFile: null, certificateFile }, source);
  const ask = async (identity: CertificateAndKey | null): Promise<string> => {
    const tls = { ca: ca.cert, ...identity };
    return await fetch(`https://localhost:${port}/metrics`, { tls }).then(
      (response) => response.text(),
      () => "refused",
    );
  };
  expect(await ask(await issuePerson(ca, "c", "alice", 1))).toBe("numbers");
  expect(await ask(await issueOperator(ca, "c", "acme"))).toBe("numbers");
  expect(await ask(await issueTenant(ca, "c", "acme", 1))).toContain("an operator certificate is required");
  expect(await ask(await issuePerson(other, "c", "mallory", 1))).toBe("refused");
  expect(await ask(null)).toBe("refused");

  // If a token is also accepted, unauthenticated peers are asked for it.
  const tokenFile = join(directory, "token");
  writeFileSync(tokenFile, "0123456789abcdef0123\n", { mode: 0o600 });
  await server.close();
  server = servePage({ host: "127.0.0.1", port, tokenFile, certificateFile }, source);
  expect(await ask(await issuePerson(ca, "c", "alice", 1))).toBe("numbers");
  for (const peer of [await issuePerson(other, "c", "mallory", 1), page, null])
    expect(await ask(peer)).toContain("the access token is required");

  const silent = connect(port, "127.0.0.1");
  await once(silent, "connect");
  // The connection is reset if the server has not accepted it yet.
  const closed = new Promise((resolve) => silent.on("error", () => undefined).on("close", resolve));
  await Promise.all([server.close(), closed]);
  expect(errors).toEqual([]);
  rmSync(directory, { recursive: true });
});
