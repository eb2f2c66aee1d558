/** Connects to an object store. */
import { type ChunksPlace, parseChunksPlace } from "../../config/chunks-place.ts";
import { isRemoteHttp } from "../../config/loopback.ts";
import type { ObjectPlace } from "./objects/object-place.ts";
import type { StoredAccess } from "./place-file.ts";

const REGION_DEFAULT = "us-east-1";
const CEPH_USER_DEFAULT = "admin";

/** `chunks`: as given to --chunks. @throws Error, one line; NodeError */
export async function openPlace(chunks: string, access: StoredAccess): Promise<ObjectPlace> {
  const address = parseChunksPlace(chunks);
  if (address === null) throw new Error(`${chunks}: not a place for chunks that this version of kiseki knows`);
  return await (address.kind === "s3" ? openS3(address, access) : openRados(address, access));
}

// What a store needs is loaded only where there is one.

async function openS3({ store, path }: ChunksPlace, access: StoredAccess): Promise<ObjectPlace> {
  if (access.insecure !== true && isRemoteHttp(access.endpoint ?? ""))
    throw new Error(`${access.endpoint}: not encrypted; give an https:// address with --s3-endpoint, or --insecure-store`);
  const [{ S3Client }, { S3Credentials }, { S3Place }] = await Promise.all([
    import("./s3/s3-client.ts"),
    import("./s3/s3-credentials.ts"),
    import("./s3/s3-place.ts"),
  ]);
  const at = { bucket: store, endpoint: access.endpoint ?? null, region: access.region ?? REGION_DEFAULT };
  return new S3Place(new S3Client(at, new S3Credentials(access.credentials ?? null)), store, path);
}

async function openRados(
  { store, path }: ChunksPlace,
  { cephConf, cephUser = CEPH_USER_DEFAULT, insecure }: StoredAccess,
): Promise<ObjectPlace> {
  const { RadosPlace } = await import("./rados/rados-place.ts");
  return await RadosPlace.open({ pool: store, conf: cephConf ?? null, user: `client.${cephUser}`, insecure }, path);
}
