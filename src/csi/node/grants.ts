/**
 * The credentials file of each mount. A grant from the controller is replaced at half of its lifetime, so a volume outlasts an outage of the
 * controller for at least the other half. A grant from a Secret is replaced when the kubelet passes another one.
 */

import { CredentialsError, identityOf } from "#client/crypto/credentials.ts";
import { backoffMs } from "#common/async/backoff.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { scopeOfCertificate } from "#common/pki/grant-scope.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { type ControllerClient, ControllerError } from "../machine-api/client.ts";
import { InvalidVolume } from "../volumes/volume-error.ts";
import type { Events } from "./events.ts";
import type { Locks } from "./locks.ts";
import type { Records, VolumeRecord } from "./records.ts";

/** The key in a volume's Secret. */
const SECRET_KEY = "credentials.json";
/** The backoff between failed renewals. The last delays are shorter, so that several attempts precede the expiry. */
const RETRY = { firstMs: 1_000, maxMs: 30_000 };
const LAST_ATTEMPTS = 4;
/** A mount takes a moment to change to a new grant, and reports the refusal of the old one until then. */
const SWITCH_MS = 10_000;

const CODES = { refused: Code.permissionDenied, not_found: Code.notFound, unavailable: Code.unavailable } as const;

/** The grant in a volume's Secret. null: the volume has no Secret. @throws InvalidVolume */
export function ownGrantOf(secrets: Readonly<Record<string, string>>): string | null {
  if (Object.keys(secrets).length === 0) return null;
  const text = secrets[SECRET_KEY];
  const remedy = "store the output of kiseki tenant grant in it";
  if (text === undefined) throw new InvalidVolume(`the volume's Secret has no key ${SECRET_KEY}; ${remedy}`);
  const name = `${SECRET_KEY} of the volume's Secret`;
  try {
    if (scopeOfCertificate(identityOf(name, Buffer.from(text)).cert) !== null) return text;
  } catch (error) {
    if (error instanceof CredentialsError) throw new InvalidVolume(error.message);
    throw error;
  }
  throw new InvalidVolume(`${name}: these credentials open the whole tenant, and must not reach a machine; ${remedy}`);
}

export interface GrantsOptions {
  readonly records: Records;
  readonly locks: Locks;
  readonly controller: ControllerClient | null;
  readonly events: Events;
  readonly log: Logger;
}

export class Grants {
  readonly #options: GrantsOptions;
  /** Each volume's failures in a row, and the performance.now() before which it is not tried again. */
  readonly #retries = new Map<string, { readonly failures: number; readonly atMs: number }>();

  constructor(options: GrantsOptions) {
    this.#options = options;
  }

  /**
   * Serializes work on a volume's grant. It avoids the volume's own queue: a long flush holds that, and needs the grant to be renewed
   * meanwhile.
   */
  #inTurn<T>(id: string, work: () => Promise<T>): Promise<T> {
    return this.#options.locks.run(`grant ${id}`, work);
  }

  /** Stores the grant of a volume's Secret. The mount checks that it gives at least the access of the previous one. */
  useOwn({ id, hasOwnGrant }: VolumeRecord, credentials: string | null): void {
    const { records } = this.#options;
    if (hasOwnGrant && credentials !== null && credentials !== records.credentials(id)) records.saveGrant(id, credentials, null);
  }

  /** Whether this PersistentVolume would get the mount's grant too. null: no controller can tell. @throws StatusError */
  async isFor({ id, hasOwnGrant }: VolumeRecord, persistentVolume: string): Promise<boolean | null> {
    const { controller } = this.#options;
    if (controller === null || persistentVolume === "") return null;
    return await controller.mayShare({ volume: id, persistentVolume, hasSecret: hasOwnGrant }).catch((error: unknown) => {
      throw error instanceof ControllerError ? new StatusError(CODES[error.kind], error.message) : error;
    });
  }

  /** Provides the credentials file for a new mount. @throws StatusError */
  async obtain(volume: VolumeRecord): Promise<void> {
    if (volume.hasOwnGrant) return;
    await this.#inTurn(volume.id, async () => {
      try {
        await this.#fetch(volume);
      } catch (error) {
        if (!(error instanceof ControllerError)) throw error;
        const isStillValid = Date.now() < (this.#options.records.grant(volume.id)?.expiresMs ?? 0);
        if (error.kind !== "unavailable" || !isStillValid) throw new StatusError(CODES[error.kind], error.message);
      }
    });
  }

  async #fetch({ id, isReadOnly }: VolumeRecord): Promise<void> {
    const { controller, records } = this.#options;
    if (controller === null)
      throw new StatusError(
        Code.failedPrecondition,
        `volume ${id} has no Secret with a grant, and the plugin was started without --controller`,
      );
    const nowMs = Date.now();
    const { credentials, serial, lifetimeMs } = await controller.grant(id, !isReadOnly);
    records.saveGrant(id, credentials, { serial, renewAtMs: nowMs + lifetimeMs / 2, expiresMs: nowMs + lifetimeMs });
  }

  /**
   * Renews the controller's grant if that is due. Resolves to false if the controller refuses.
   * @param isRefused the storage node refuses the grant, which is then due at once
   */
  async renew(volume: VolumeRecord, isRefused: boolean): Promise<boolean> {
    const { records, events, log } = this.#options;
    const { id } = volume;
    const grant = records.grant(id);
    const { failures = 0, atMs = 0 } = this.#retries.get(id) ?? {};
    if (grant === null) return true;
    const isDue = Date.now() >= grant.renewAtMs;
    if (!(isDue || isRefused) || (performance.now() < atMs && (failures > 0 || !isDue))) return true;
    return await this.#inTurn(id, async () => {
      // The grant was renewed or ended meanwhile.
      if (records.grant(id)?.serial !== grant.serial) return true;
      try {
        await this.#fetch(volume);
        this.#retries.set(id, { failures: 0, atMs: isRefused ? performance.now() + SWITCH_MS : 0 });
        log.info({ volume: id }, "fetched a new grant");
        return true;
      } catch (error) {
        const leftMs = grant.expiresMs - Date.now();
        const delayMs = Math.min(backoffMs(RETRY, failures), Math.max(RETRY.firstMs, Math.abs(leftMs) / LAST_ATTEMPTS));
        this.#retries.set(id, { failures: failures + 1, atMs: performance.now() + delayMs });
        const state = isRefused || leftMs <= 0 ? "has ended" : `expires at ${new Date(grant.expiresMs).toISOString()}`;
        events.send(volume, "GrantNotRenewed", `the grant of volume ${id} ${state}, and was not renewed: ${messageOf(error)}`);
        return !(error instanceof ControllerError) || error.kind === "unavailable";
      }
    });
  }

  /** Deletes the credentials of a mount that has ended, and has the controller revoke them. */
  async end(id: string): Promise<void> {
    const { controller, records, log } = this.#options;
    await this.#inTurn(id, async () => {
      const grant = records.grant(id);
      try {
        if (grant !== null) await controller?.release(id, grant.serial);
      } catch (error) {
        log.warn({ volume: id }, `the controller will revoke the grant later: ${messageOf(error)}`);
      }
      records.removeGrant(id);
      this.#retries.delete(id);
    });
  }
}
