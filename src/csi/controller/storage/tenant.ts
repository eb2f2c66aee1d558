/** The controller's access to its tenant. Each operation has a session of its own, so an outage or a new Secret needs no recovery. */

import { readFile } from "node:fs/promises";
import { listVerified } from "#client/admin/namespace-table.ts";
import { withClient } from "#client/assembly/with-client.ts";
import { type Credentials, CredentialsError, openCredentialsText } from "#client/crypto/credentials.ts";
import { messageOf } from "#common/message-of.ts";
import { issuerOfCertificate } from "#common/pki/issuer-identity.ts";
import { type Address, formatAddress } from "#common/protocol/address.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { calledNow } from "#common/protocol/model/renamed-namespaces.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { Code, StatusError } from "../../grpc/status.ts";

export interface Session {
  readonly node: NodeClient;
  readonly credentials: Credentials;
}

export class Tenant {
  readonly addresses: readonly Address[];
  readonly #credentialsPath: string;

  constructor(addresses: readonly Address[], credentialsPath: string) {
    this.addresses = addresses;
    this.#credentialsPath = credentialsPath;
  }

  /** The issuer in the file at present. Needs no node. @throws CredentialsError */
  async identity(): Promise<Pick<Credentials, "tenant" | "cert">> {
    const { tenant, cert, kek } = await this.#open();
    kek.fill(0);
    return { tenant, cert };
  }

  /** @throws CredentialsError, TransportError, and the errors of `work` */
  async use<T>(work: (session: Session) => Promise<T>): Promise<T> {
    const credentials = await this.#open();
    const { ca, cert, key } = credentials;
    try {
      return await withClient(this.addresses.map(formatAddress), { ca, cert, key }, (node) => work({ node, credentials }));
    } catch (error) {
      const isFull = error instanceof NodeError && (error.code === "over_quota" || error.code === "no_space");
      throw isFull ? new StatusError(Code.resourceExhausted, `${error.message}; free space, or raise the limit`, { cause: error }) : error;
    } finally {
      credentials.kek.fill(0);
    }
  }

  /** The file's mode is not checked: a Secret is readable by the pod's group. */
  async #open(): Promise<Credentials> {
    const path = this.#credentialsPath;
    const refuse = (reason: string): Promise<never> => Promise.reject(new CredentialsError(`${path}: ${reason}`));
    const bytes = await readFile(path).catch((error: unknown) => refuse(`${messageOf(error)}; mount the Secret with the issuer's file`));
    const credentials = await openCredentialsText(path, bytes, () => refuse("it has a passphrase; create the issuer's file without one"));
    if (issuerOfCertificate(credentials.cert) !== null) return credentials;
    credentials.kek.fill(0);
    return await refuse("these credentials cannot issue grants; create an issuer's with: kiseki tenant issuer");
  }
}

/** The original name of each namespace, by its current name. */
export async function namespacesOf({ node, credentials }: Session): Promise<Map<string, string>> {
  const { names, renamed } = await listVerified(node, credentials.kek);
  return new Map(names.map((ns) => [calledNow(renamed, ns), ns]));
}

/** Turns "not_found" into null, for a request about something that another client may have deleted meanwhile. */
export function ignoreNotFound(error: unknown): null {
  if (error instanceof NodeError && error.code === "not_found") return null;
  throw error;
}
