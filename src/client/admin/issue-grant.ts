/**
 * Issues a grant. The client derives its keys, which no node may see. Its certificate is signed by the node if the client is an issuer, and
 * otherwise with the CA's key.
 */
import { type Credentials, type CredentialsFile, grantFile } from "#client/crypto/credentials.ts";
import type { GrantEntry } from "#client/crypto/grant-keys.ts";
import { describeCertificate, issueGrant as issueCertificate, newKeyPair, type Signer } from "#common/pki/certificates.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { GrantRecord } from "#common/protocol/messages.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { listVerified } from "./namespace-table.ts";
import { prepareGrant } from "./prepare-grant.ts";

/** A namespace to grant, by its current name. `snapshot` is a name, or empty for the live namespace. */
export type WantedNamespace = GrantRecord["namespaces"][number];

export interface WantedGrant {
  readonly namespaces: readonly WantedNamespace[];
  /** The grant's label, which is empty or matches LABEL_PATTERN. */
  readonly label: string;
  /** A grant ends earlier if its issuer does. */
  readonly lifetimeMs: number;
  /** See GrantScope.allowsSnapshots. */
  readonly allowsSnapshots?: true;
}

export interface IssuedGrant {
  readonly file: CredentialsFile;
  readonly grant: GrantRecord;
}

/**
 * `credentials` are an issuer's, and `node` is connected with them. Calls may share it, also concurrently.
 * @throws CommandError, TransportError, NodeError, IntegrityError
 */
export async function issueGrant(node: NodeClient, credentials: Credentials, wanted: WantedGrant): Promise<IssuedGrant> {
  const entries = await findNamespaces(node, credentials, wanted);
  const keys = await prepareGrant(node, credentials, entries);
  const { publicKey, key } = newKeyPair();
  const namespaces = entries.map(({ ns, isWritable, snapshot }) => ({ ns, isWritable, snapshot: snapshot?.id ?? null }));
  const { response } = await node.call("grantIssue", { ...wanted, publicKey, namespaces });
  return { file: grantFile({ ...credentials, cert: response.certificate, key }, keys), grant: response.grant };
}

/** Issues a grant that is signed with the CA's key. The caller must record the grant before it hands out the file. @throws as issueGrant */
export async function signGrant(node: NodeClient, credentials: Credentials, wanted: WantedGrant, ca: Signer): Promise<IssuedGrant> {
  const entries = await findNamespaces(node, credentials, wanted);
  const namespaces = await Promise.all(
    entries.map(async ({ ns, isWritable, snapshot }) => {
      const { id } = (await node.call("namespaceState", { ns })).response.state;
      return { ns, id: id.toHex(), isWritable, snapshot: snapshot?.id ?? null };
    }),
  );
  const keys = await prepareGrant(node, credentials, entries);
  const { cluster, tenant } = credentials;
  const { lifetimeMs, ...described } = wanted;
  const identity = await issueCertificate(ca, { ...described, cluster, tenant, namespaces }, lifetimeMs);
  const { serial, notAfter } = describeCertificate(identity.cert);
  const grant = { ...described, serial, createdMs: Date.now(), expiresMs: notAfter.getTime(), namespaces: [...wanted.namespaces] };
  return { file: grantFile({ cluster, tenant, ca: ca.cert, ...identity }, keys), grant };
}

async function findNamespaces(node: NodeClient, { kek }: Credentials, grant: WantedGrant): Promise<GrantEntry[]> {
  const { names, renamed } = await listVerified(node, kek);
  if (grant.allowsSnapshots && node.protocol === 13)
    throw new CommandError(ExitStatus.failure, `--snapshots: the node runs kiseki ${node.peer?.version}; upgrade it first`);
  const found: GrantEntry[] = [];
  for (const wanted of grant.namespaces) {
    const { name, isWritable } = wanted;
    const ns = names.find((one) => calledNow(renamed, one) === name);
    if (ns === undefined) throw new NodeError("not_found", `no namespace ${name}`);
    const snapshot = wanted.snapshot === "" ? null : { id: await findSnapshot(node, ns, wanted), name: wanted.snapshot };
    found.push({ ns, name, isWritable, snapshot });
  }
  return found;
}

async function findSnapshot(node: NodeClient, ns: string, { name, snapshot }: WantedNamespace): Promise<number> {
  const found = (await node.call("snapshotList", { ns })).response.snapshots.find((one) => one.name === snapshot);
  if (found !== undefined) return found.id;
  throw new CommandError(ExitStatus.failure, `namespace ${name} has no snapshot ${snapshot}; see: kiseki snapshot list`);
}
