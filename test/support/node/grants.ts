/** Grants of tenant t, by the commands that an operator uses. */
import { appendFileSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describeCertificate } from "#common/pki/certificates.ts";
import { revocationLine, textOfLines } from "#common/pki/revocation-lines.ts";
import { grantPath, grantText, type StoredGrant } from "#common/pki/stored-grant.ts";
import { KISEKI, tempDirectory } from "../resources.ts";
import { type RunResult, run, runOk } from "../run.ts";
import type { TestNode } from "./test-node.ts";

/** Returns its serial number. */
export async function issueGrant(node: TestNode): Promise<string> {
  const out = join(tempDirectory("grant-"), "grant.json");
  const issuer = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, "--namespace", "default", "--expires", "1h", "--out", out]);
  return describeCertificate(JSON.parse(readFileSync(out, "utf8")).cert).serial;
}

export function grantsOf(dataDir: string): Promise<string> {
  return runOk(KISEKI, ["tenant", "grants", "t", "--ca", join(dataDir, "pki")]);
}

export interface IssuedGrant {
  readonly serial: string;
  readonly file: string;
}

/** A grant for 30 days, with any further options. `credentials` are those of tenant t. */
export async function issueGrantFile(node: TestNode, credentials: string, ...options: string[]): Promise<IssuedGrant> {
  const file = join(tempDirectory("grant-"), "grant.json");
  const issuer = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--credentials", credentials];
  const scope = options.includes("--namespace") ? [] : ["--namespace", "default"];
  await runOk(node.binary, ["tenant", "grant", "t", ...issuer, ...scope, "--expires", "30d", "--out", file, ...options]);
  return { file, serial: describeCertificate(JSON.parse(readFileSync(file, "utf8")).cert).serial };
}

/** Runs kiseki tenant revoke with the node's own pki directory. */
export function revokeAt(node: TestNode, ...options: string[]): Promise<RunResult> {
  return run(node.binary, ["tenant", "revoke", "t", "--ca", join(node.dataDir, "pki"), ...options], { timeoutMs: 600_000 });
}

/** Records of grants that were never issued, in place of those of many jobs. `batch` keeps the serial numbers of two calls apart. */
export function* jobGrants(count: number, batch = 0): Generator<StoredGrant> {
  const namespaces = [{ name: "default", isWritable: true, snapshot: "" }];
  for (let job = 0; job < count; job++) {
    const serial = `${(0x40 + (job % 0x40)).toString(16)}${Bun.SHA256.hash(`${batch} ${job}`, "hex").slice(0, 30)}`;
    yield { serial, label: `user${job % 500}@node:job-${job}`, createdMs: Date.now(), expiresMs: Date.now() + 86_400_000, namespaces };
  }
}

/** Writes records as 0.3.0 does, and revokes each grant. */
export function writeRevokedGrants({ dataDir }: { readonly dataDir: string }, grants: Iterable<StoredGrant>, tenant = "t"): void {
  mkdirSync(join(dataDir, "pki/grants", tenant), { recursive: true, mode: 0o700 });
  const lines = Array.from(grants, (grant) => {
    writeFileSync(join(dataDir, "pki", grantPath(tenant, grant.serial)), grantText(grant));
    return revocationLine(grant.serial, tenant, grant.expiresMs);
  });
  appendFileSync(join(dataDir, "pki/revoked"), textOfLines(lines));
}
