/** A TLS terminator in front of an HTTP server, with a certificate authority of its own. */
import { writeFileSync } from "node:fs";
import { createConnection } from "node:net";
import { join } from "node:path";
import { createServer } from "node:tls";
import { issueNode, makeCa } from "#common/pki/certificates.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";

const VALID_DAYS = 1;

/** A server's certificate for `host`, and the file of a new authority that has issued it. */
export async function serverCertificate(host: string): Promise<{ cert: string; key: string; caFile: string }> {
  const ca = await makeCa(crypto.randomUUID());
  const { cert, key } = await issueNode(ca, "s3", "front", [host], VALID_DAYS);
  const caFile = join(tempDirectory("front-"), "ca.pem");
  writeFileSync(caFile, ca.cert);
  return { cert, key, caFile };
}

/** `host`: the name in its certificate. `receivedBytes` counts the bytes that clients have sent through it. */
export async function tlsFront(upstream: string, host: string): Promise<{ url: string; caFile: string; receivedBytes: number }> {
  const { hostname, port } = new URL(upstream);
  const { cert, key, caFile } = await serverCertificate(host);
  const front = { url: "", caFile, receivedBytes: 0 };
  const server = createServer({ cert, key }, (client) => {
    const backend = createConnection(Number(port), hostname).on("error", () => client.destroy());
    client.on("error", () => backend.destroy());
    client.on("data", (data: Buffer) => {
      front.receivedBytes += data.length;
    });
    client.pipe(backend).pipe(client);
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const end = (): void => void server.close();
  onCleanUp({ end, endNow: end });
  front.url = `https://127.0.0.1:${(server.address() as { port: number }).port}`;
  return front;
}
