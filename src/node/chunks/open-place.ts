/** Connects to an object store. */
import { type ChunksPlace, parseChunksPlace } from "#common/config/chunks-place.ts";
import type { ObjectPlace } from "./objects/object-place.ts";
import type { StoredAccess } from "./place-file.ts";

const CEPH_USER_DEFAULT = "admin";

/** Opens the object store that `chunks` names, as given to --chunks. @throws Error, one line; NodeError */
export async function openPlace(chunks: string, access: StoredAccess): Promise<ObjectPlace> {
  const address = parseChunksPlace(chunks);
  if (address === null) throw new Error(`${chunks}: not a chunk store that this version of kiseki supports`);
  return await (address.kind === "s3" ? openS3(address, access) : openRados(address, access));
}

// Each store's modules are loaded on demand.

async function openS3({ store, path }: ChunksPlace, access: StoredAccess): Promise<ObjectPlace> {
  const [{ openBucket }, { S3Place }] = await Promise.all([import("./s3/open-bucket.ts"), import("./s3/s3-place.ts")]);
  return new S3Place(openBucket(store, access), path);
}

async function openRados(
  { store, path }: ChunksPlace,
  { cephConf, cephUser = CEPH_USER_DEFAULT, insecure }: StoredAccess,
): Promise<ObjectPlace> {
  const { RadosPlace } = await import("./rados/rados-place.ts");
  return await RadosPlace.open({ pool: store, conf: cephConf ?? null, user: `client.${cephUser}`, insecure }, path);
}
