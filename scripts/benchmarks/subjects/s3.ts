/** The object store of a subject. */
import { TestS3 } from "#test/support/stores/test-s3.ts";
import { serverCertificate } from "#test/support/stores/tls-front.ts";

/**
 * An S3 server behind a proxy that delays each request. It has HTTPS, as at a site: over plain HTTP, a client must also hash each body.
 * @returns the server, and the file of the authority that its clients must trust
 */
export async function startS3(delayMs: number): Promise<{ s3: TestS3; caFile: string }> {
  const { caFile, ...certificate } = await serverCertificate("127.0.0.1");
  const s3 = await TestS3.start(undefined, certificate);
  s3.meter.delayMs = delayMs;
  return { s3, caFile };
}
