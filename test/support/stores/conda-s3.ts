/** conda-forge's S3 servers. Needs micromamba. */
import { join } from "node:path";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { cachedDirectory } from "../../../scripts/debian/cache.ts";
import { until } from "../deadline.ts";
import { freePort, freePorts } from "../free-port.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";
import { runOk } from "../run.ts";
import { bucketClient, createBucket, type S3Server } from "./s3-buckets.ts";

const INSTALL_TIMEOUT_MS = 900_000;
/** Each server starts with this bucket. */
export const BUCKET = "kiseki";
const environment = { AWS_ACCESS_KEY_ID: "kiseki-test", AWS_SECRET_ACCESS_KEY: "kiseki-test-secret" };

async function program(packageName: string, name: string): Promise<string> {
  const directory = await cachedDirectory("conda-s3", packageName, async (into) => {
    await runOk("micromamba", ["create", "-y", "-p", join(into, "env"), "-c", "conda-forge", packageName], {
      timeoutMs: INSTALL_TIMEOUT_MS,
    });
  });
  return join(directory, "env/bin", name);
}

export const minioProgram = (): Promise<string> => program("minio-server", "minio");

async function serving(child: Bun.Subprocess, port: number): Promise<S3Server> {
  const endNow = (): void => child.kill("SIGKILL");
  onCleanUp({
    endNow,
    async end() {
      endNow();
      await child.exited;
    },
  });
  const server = { endpoint: `http://127.0.0.1:${port}`, environment };
  await until(async () => (await codeOf(createBucket(server, BUCKET))) === "done", "the S3 server to start");
  // SeaweedFS takes seconds for its first object, and a request that times out may be executed twice.
  await bucketClient(server, BUCKET).send({ method: "PUT", key: "ready", body: new Uint8Array(1) });
  return server;
}

/** cleanUp() ends it. */
export async function startMinio(): Promise<S3Server> {
  const [minio, port] = [await minioProgram(), await freePort()];
  const env = {
    MINIO_ROOT_USER: environment.AWS_ACCESS_KEY_ID,
    MINIO_ROOT_PASSWORD: environment.AWS_SECRET_ACCESS_KEY,
    MINIO_UPDATE: "off",
    MINIO_BROWSER: "off",
    HOME: tempDirectory("home-"),
  };
  const args = [minio, "server", tempDirectory("minio-"), "--address", `127.0.0.1:${port}`];
  return await serving(Bun.spawn(args, { env, stderr: "ignore" }), port);
}

/** cleanUp() ends it. */
export async function startSeaweedfs(): Promise<S3Server> {
  const [weed, port] = [await program("seaweedfs", "weed"), await freePort()];
  const names = ["master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc"];
  const ports = (await freePorts(names.length)).map((free, i) => `-${names[i]}=${free}`);
  const directory = tempDirectory("seaweed-");
  const options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", `-dir=${directory}`, "-master.volumeSizeLimitMB=64", "-volume.max=100"];
  const s3 = ["-s3", `-s3.port=${port}`, "-s3.port.iceberg=0", "-master.telemetry=false"];
  const args = [weed, "server", ...options, ...ports, ...s3];
  return await serving(Bun.spawn(args, { cwd: directory, env: environment, stderr: "ignore" }), port);
}
