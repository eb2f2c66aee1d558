/**
 * Implements `kiseki tenant replace-key`, in steps that a repeated command resumes:
 *
 *     1. The new file is written. It has the new KEK, and is durable before anything depends on it.
 *     2. All credentials are revoked, because a running mount would keep encrypting under the former KEK.
 *     3. The new file gets its certificate.
 *     4. The node stores the new key epoch. Until then the old file's KEK opens all data, and from then on the new file's does.
 */
import { existsSync, lstatSync, rmSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { failureOf } from "#client/assembly/error-messages.ts";
import { fetchKeys } from "#client/assembly/keys/fetch-keys.ts";
import { findAndUnlock } from "#client/assembly/open-credentials.ts";
import { withClient } from "#client/assembly/with-client.ts";
import {
  type Credentials,
  isReplacementFile,
  readCredentialsFile,
  readForCopy,
  replacementFile,
  requireMaster,
  writeCredentialsFile,
} from "#client/crypto/credentials.ts";
import { KeyRing } from "#client/crypto/key-ring.ts";
import { type IssuedTenant, issueForTenant, readCluster, renewTenant } from "#common/pki/cluster.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { askPassphrase, passphraseSource, readNewPassphrase } from "#common/process/passphrase.ts";
import { syncPath } from "#common/process/replace-file.ts";
import { NodeError, UnsupportedError } from "#common/protocol/errors.ts";
import { REPLACED_KEYS_FEATURE, replacesKek } from "#common/protocol/model/replaced-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { requireOwnNode } from "../shared/connect/own-node.ts";
import { nodeAddresses } from "../shared/connect/with-node.ts";
import { parseDays } from "../shared/options/days.ts";
import { checkSameTenant, checkTenantName } from "../shared/options/tenant-name.ts";
import { STANDARD_OUTPUT } from "../shared/output/out-file.ts";
import { counted } from "../shared/output/quantities.ts";
import { UsageError } from "../shared/usage-error.ts";
import { installCertificate } from "./credentials.ts";
import { checkedOut } from "./credentials-output.ts";
import type { TenantReplaceKeyOptions } from "./options.ts";
import { revokeThere } from "./revoke.ts";
import { nextEpoch } from "./rotate.ts";

interface Replacement {
  readonly pki: string;
  readonly dataAddr: string;
  readonly old: Credentials;
  readonly out: string;
  /** The new file's passphrase. */
  readonly passphrase: Buffer | undefined;
  issueCertificate(): Promise<IssuedTenant>;
}

/** @throws CommandError, CredentialsError, PkiError, TransportError, NodeError, IntegrityError */
export async function replaceKeyCommand(tenant: string, options: TenantReplaceKeyOptions): Promise<void> {
  checkTenantName(tenant);
  checkSameTenant(tenant, options.tenant);
  const days = parseDays(options.days);
  if (options.out === STANDARD_OUTPUT) throw new UsageError("--out needs a file, because the new key must be durable before it is used");
  const [pki, out] = [resolve(options.ca), resolve(options.out)];
  const operator = await issueForTenant(pki, tenant);
  const dataAddr = options.dataAddr ?? requireOwnNode(pki);
  const { old, passphrase } = await unlockOld(tenant, options);
  using _oldKek = { [Symbol.dispose]: () => void old.kek.fill(0) };
  const job = { pki, dataAddr, old, out, passphrase, issueCertificate: () => renewTenant(pki, tenant, days) };
  const lines = [
    await withClient(nodeAddresses(dataAddr), operator, (node) => replaceKey(node, job)),
    "keep a copy of the new file: without it the data is lost. Earlier backups need the old file",
    "all earlier certificates, issuers and grants are revoked; unmount their mounts, and mount with new credentials",
    `next, to move the existing data: kiseki tenant rotate ${tenant} --rewrite --data-addr ${dataAddr} --credentials ${out}`,
  ];
  process.stdout.write(lines.map((line) => `kiseki: ${line}\n`).join(""));
}

async function unlockOld(tenant: string, options: TenantReplaceKeyOptions): Promise<Pick<Replacement, "old" | "passphrase">> {
  const { credentials: credentialsPath = null, credentialsCommand = null } = options;
  const newSource = passphraseSource(options.newPassphraseFile, options.newPassphraseCommand, "--new-passphrase");
  let passphrase = newSource === null ? undefined : readNewPassphrase(newSource);
  const wanted = {
    credentialsPath,
    credentialsCommand,
    tenant,
    passphrase: passphraseSource(options.passphraseFile, options.passphraseCommand),
  };
  const { path, credentials: old } = await findAndUnlock(wanted, (given) => {
    passphrase ??= Buffer.from(given);
  });
  requireMaster(path, old);
  if (old.tenant !== tenant)
    throw new CommandError(ExitStatus.notAuthorized, `${path}: the credentials are for tenant ${old.tenant}, not ${tenant}`);
  const { cluster } = readCluster(resolve(options.ca));
  if (old.cluster !== cluster)
    throw new CommandError(
      ExitStatus.failure,
      `${path}: the credentials are for cluster ${old.cluster}, but this CA is for cluster ${cluster}`,
    );
  return { old, passphrase };
}

/** Returns the first line of the report. */
async function replaceKey(node: NodeClient, job: Replacement): Promise<string> {
  const { old, out } = job;
  if (node.terms?.features.includes(REPLACED_KEYS_FEATURE) !== true)
    throw new UnsupportedError("the storage node", { description: "replacing a tenant's key", since: "0.7.0" });
  const keys = await fetchKeys(node, old.kek);
  // A crash can leave the new file empty.
  const found = lstatSync(out, { throwIfNoEntry: false });
  if (found?.isFile() === true && found.size === 0) rmSync(out);
  if (!existsSync(out)) {
    nextEpoch(old, keys);
    await writeCredentialsFile(checkedOut(out), await replacementFile(await job.issueCertificate(), job.passphrase));
  }
  const kek = await readNewKek(job);
  using _kek = { [Symbol.dispose]: () => void kek.fill(0) };
  if (KeyRing.hasUsed(kek, keys)) {
    const isPresent = (one: Uint8Array): boolean => KeyRing.hasUsed(one, keys.filter(replacesKek).slice(-1));
    if (!isPresent(kek) || isPresent(old.kek) || !KeyRing.hasUsed(old.kek, keys)) throw otherFile(out);
    return `tenant ${old.tenant} already has the new key in ${out}; nothing was changed`;
  }
  nextEpoch(old, keys);
  const epoch = await switchKey(node, job, kek).catch((error: unknown) => {
    const { exitStatus, message } = failureOf(error);
    throw new CommandError(exitStatus, `${message}; the replacement is unfinished: keep both credentials files, and repeat the command`, {
      cause: error,
    });
  });
  return `tenant ${old.tenant} has a new key from epoch ${epoch} on, credentials in ${out}`;
}

function otherFile(out: string): CommandError {
  return new CommandError(
    ExitStatus.failure,
    `${out}: already exists, and is not from an interrupted run of this command; give another --out`,
  );
}

/** The KEK comes from the disk, so the node never gets a key that the file does not give back. */
async function readNewKek({ old, out, passphrase }: Replacement): Promise<Uint8Array> {
  const file = await readForCopy(out).catch(() => null);
  if (file === null || !isReplacementFile(file) || file.tenant !== old.tenant || file.cluster !== old.cluster) throw otherFile(out);
  // An interrupted run may have ended before its sync.
  for (const path of [out, dirname(out)]) syncPath(path);
  return (await readCredentialsFile(out, async () => passphrase ?? askPassphrase(`Passphrase of ${out}: `))).kek;
}

/** Steps 2 to 4. Returns the new epoch. */
async function switchKey(node: NodeClient, { pki, dataAddr, old, out, issueCertificate }: Replacement, kek: Uint8Array): Promise<number> {
  const mounts = (await node.call("clientList", { all: false })).response.clients.filter(({ kind }) => kind === "mount").length;
  await revokeThere(pki, { tenant: old.tenant, serials: [], all: true, force: false, keepsGrants: false }, dataAddr);
  if (mounts > 0)
    process.stderr.write(
      `kiseki: warning: this cuts off ${counted(mounts, "running mount")}; kiseki umount reports any writes that were not flushed\n`,
    );
  await installCertificate(pki, await issueCertificate(), out);
  // A client may have added an epoch before its revocation.
  const epoch = nextEpoch(old, await fetchKeys(node, old.kek));
  await node.call("keyPut", KeyRing.newDataKey(kek, epoch, old.kek)).catch((error: unknown) => {
    // The request is repeated after a lost connection, so the existing epoch may be this one.
    if (!(error instanceof NodeError && error.code === "exists")) throw error;
  });
  KeyRing.open(kek, await fetchKeys(node, kek)).wipe();
  return epoch;
}
