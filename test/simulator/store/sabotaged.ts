/** The simulator on an S3 client that misjudges its deletions. The first argument is the time for which it fences each attempt. */
import "../runtime/install.ts";

const { S3Client } = await import("#node/chunks/s3/s3-client.ts");

const lateMs = Number(process.argv.splice(2, 1)[0]);
const { send } = S3Client.prototype;
S3Client.prototype.send = function ({ attempts, ...request }) {
  return send.call(this, { ...request, attempts: attempts && { begin: () => attempts.begin(), ended: () => attempts.ended(lateMs) } });
};
await import("../main.ts");
