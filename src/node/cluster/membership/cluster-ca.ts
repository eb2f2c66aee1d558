/** Keeps all nodes on one CA. The first node that joins records it in etcd, and only kiseki certificate replace-ca changes that record. */
import { installCa, isWholeCa, revokeRecorded } from "#common/pki/change-ca.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { isLaterCa, isSameCa } from "#common/transport/tls/replaced-ca.ts";
import { type ClusterFile, prefixOf } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { Key } from "../layout/key-layout.ts";

type Etcd = Pick<EtcdClient, "get">;

/** A cluster file has another CA than the cluster. */
export class OtherCa extends Error {
  override readonly name = "RecoveryError";

  /** Both arguments are certificates in PEM. */
  constructor(ofCluster: string, ofFile: string) {
    super(
      isLaterCa(ofCluster, ofFile)
        ? "--cluster: the cluster's CA was replaced; use the file that kiseki certificate replace-ca has changed, or repeat an interrupted replace-ca"
        : "--cluster: the file has another CA than the cluster; use the original file, and change the CA with kiseki certificate replace-ca",
    );
  }
}

/** `cert` is null, and `modRevision` 0, until a node has published the CA. @throws GrpcError */
export async function readRecordedCa(etcd: Etcd, file: ClusterFile): Promise<{ cert: string | null; modRevision: number }> {
  const found = await etcd.get(prefixOf(file) + Key.ca());
  return { cert: found === null ? null : Buffer.from(found.value).toString(), modRevision: found?.modRevision ?? 0 };
}

/** Returns the revision of the record, or 0 if there is none. @throws OtherCa, GrpcError */
export async function requireClusterCa(etcd: Etcd, file: ClusterFile): Promise<number> {
  const { cert, modRevision } = await readRecordedCa(etcd, file);
  if (cert !== null && !isSameCa(cert, file.ca.cert)) throw new OtherCa(cert, file.ca.cert);
  return modRevision;
}

/** Gives a starting node's pki directory the CA of the cluster file. @throws Error, one line; GrpcError */
export async function followClusterCa(etcd: Etcd, file: ClusterFile, pki: string): Promise<void> {
  if (!isWholeCa(file.ca)) throw new Error("--cluster: the key of its CA does not match the certificate; use the original file");
  const isRecorded = (await requireClusterCa(etcd, file)) > 0;
  const own = readCluster(pki).ca;
  if (isSameCa(own.cert, file.ca.cert)) return;
  // After a recovery or an import, etcd has no record, and the directory may be from before the replacement.
  if (isLaterCa(own.cert, file.ca.cert) || !(isRecorded || isLaterCa(file.ca.cert, own.cert))) throw new OtherCa(own.cert, file.ca.cert);
  revokeRecorded(pki);
  installCa(pki, file.ca);
}
