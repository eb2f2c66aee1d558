/** A node that issues grants, and mounts that use them, for the tests of renewal and expiry. */
import { readFileSync, renameSync } from "node:fs";
import { join } from "node:path";
import { describeCertificate } from "#common/pki/certificates.ts";
import { kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { KISEKI, runOk, type TestNode, tempDirectory } from "../support/harness.ts";
import { identityIn } from "../support/node/modified-client.ts";

type Issuer = Pick<TestNode, "addr" | "dataDir" | "binary" | "credentials">;

export const serialIn = (file: string): string => describeCertificate(identityIn(file).cert).serial;
export const sh = (script: string, cwd: string): Promise<string> => runOk("bash", ["-ec", script], { cwd });

export async function grantArguments(node: Issuer, scope: string, lifetime: string, tenant = "t"): Promise<string[]> {
  const issuer = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--credentials", await node.credentials(tenant)];
  return ["tenant", "grant", tenant, ...issuer, "--namespace", scope, "--expires", lifetime];
}

/** Returns the grant's file. */
export async function newGrant(node: Issuer, scope = "default", lifetime = "1h", tenant = "t"): Promise<string> {
  const out = join(tempDirectory("grant-"), "grant.json");
  await runOk(node.binary, [...(await grantArguments(node, scope, lifetime, tenant)), "--out", out]);
  return out;
}

export async function revoke(node: Issuer, serial: string): Promise<void> {
  await runOk(node.binary, ["tenant", "revoke", "t", "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--serial", serial]);
}

export class GrantMount {
  readonly path = mountpoint();
  readonly #directory = tempDirectory("renewal-");

  async mount(node: Issuer, ...options: string[]): Promise<this> {
    const files = ["--cache-dir", join(this.#directory, "cache"), "--log-file", join(this.#directory, "mount.log")];
    await runOk(KISEKI, ["mount", this.path, "--data-addr", node.addr, ...files, ...options]);
    return this;
  }

  log(): string {
    return readFileSync(join(this.#directory, "mount.log"), "utf8");
  }

  get renewals(): number {
    return this.log().split("the credentials were renewed").length - 1;
  }

  async status(): Promise<string> {
    return (await kiseki(["status", this.path])).stdout;
  }

  async untilUsing(serial: string): Promise<void> {
    await until(() => this.log().includes(`"serial":"${serial}"`));
  }

  /** Renames `next` over `file`, and waits until the mount uses it. */
  async renew(file: string, next: string): Promise<void> {
    renameSync(next, file);
    await this.untilUsing(serialIn(file));
  }
}
