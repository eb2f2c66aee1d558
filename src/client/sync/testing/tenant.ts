/** For tests: a new tenant of a node in this process, whose namespaces are opened by location. */

import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { toolConfig } from "#client/assembly/open-tool-client.ts";
import { createLogger } from "#common/log.ts";
import { issueForTenant } from "#common/pki/cluster.ts";
import { parseAddress } from "#common/protocol/address.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { TestNode } from "#node/testing/node.ts";
import { parseLocation } from "../location.ts";
import { type OpenNamespaces, openNamespaces } from "../open-locations.ts";

export class TestTenant {
  readonly name = `t-${randomBytes(4).toHex()}`;
  readonly #kek = randomBytes(32);
  readonly #node: TestNode;
  #operator: NodeClient | undefined;

  private constructor(node: TestNode) {
    this.#node = node;
  }

  /** Creates a tenant with these namespaces, and with "default" too. */
  static async create(node: TestNode, namespaces: readonly string[] = []): Promise<TestTenant> {
    const tenant = new TestTenant(node);
    const client = await node.client(tenant.name);
    for (const ns of namespaces) await client.call("namespaceCreate", { name: ns });
    return tenant;
  }

  async open(...locations: string[]): Promise<OpenNamespaces> {
    const credentials = { cluster: "c", tenant: this.name, ...(await this.#node.identity(this.name)), kek: new Uint8Array(this.#kek) };
    const log = createLogger("fatal");
    const config = toolConfig({ dataAddresses: [parseAddress(this.#node.address)], credentials, log, memoryBytes: 32 << 20 });
    return await openNamespaces({ config, credentials, log, stop: new AbortController().signal }, locations.map(parseLocation));
  }

  /** Returns the inodes in use. */
  async limitInodes(ns: string, inodes: number | null): Promise<number> {
    this.#operator ??= await this.#node.client(this.name, { tls: await issueForTenant(join(this.#node.dataDir, "pki"), this.name) });
    return (await this.#operator.call("namespaceLimit", { ns, bytes: undefined, inodes })).response.used.inodes;
  }

  async snapshot(ns: string, name: string): Promise<void> {
    await (await this.#node.client(this.name)).call("snapshotCreate", { ns, name, token: 1 });
  }
}
