/** The attempts to start one mount. With the option retry they are repeated, for a machine that boots before its network or its nodes. */
import { failureOf } from "#client/assembly/error-messages.ts";
import { certificateEnd, expiryWarning } from "#client/assembly/keys/certificate-expiry.ts";
import { openCredentials } from "#client/assembly/open-credentials.ts";
import { mountWithinGrant } from "#client/assembly/within-grant.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { backoffMs } from "#common/async/backoff.ts";
import { pause } from "#common/async/pause.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import type { Started } from "./background.ts";

/** The pauses of a foreground mount of NFS. */
const RETRY = { firstMs: 1_000, maxMs: 10_000 };

export class MountAttempts {
  readonly config: Started;
  /** The credentials, or null until they are unlocked. They are kept between attempts, so that a user types the passphrase once. */
  credentials: Credentials | null;

  constructor(config: Started, credentials: Credentials | null = null) {
    this.config = config;
    this.credentials = credentials;
  }

  /** Returns everything that a mount process needs. @throws CommandError, CredentialsError */
  async unlock(): Promise<[Started, Credentials]> {
    // A grant may expire while the node is down.
    if (this.credentials !== null && hasExpired(this.credentials)) this.credentials = null;
    this.credentials ??= await openAndWarn(this.config);
    const { config, credentials } = this;
    return [{ ...config, ...mountWithinGrant(config, credentials), tenant: credentials.tenant }, credentials];
  }

  /** Whether waiting can cure an attempt's error. A command that fetches the credentials or their passphrase may need the network too. */
  isTemporary(error: unknown): boolean {
    const { exitStatus } = failureOf(error);
    if (this.credentials !== null) return exitStatus === ExitStatus.unreachable;
    const { credentialsCommand, passphrase } = this.config;
    const hasCommand = credentialsCommand !== null || (passphrase !== null && "command" in passphrase);
    return hasCommand && error instanceof CommandError && exitStatus === ExitStatus.failure;
  }

  /** Repeats `attempt` after temporary failures. `onRetry` is called whenever their cause changes. @throws the last attempt's error */
  async repeat(attempt: () => Promise<void>, forMs: number, stop: AbortSignal, onRetry: (cause: string) => void): Promise<void> {
    const deadlineMs = performance.now() + forMs;
    let lastCause = "";
    for (let failures = 0; !stop.aborted; failures++) {
      try {
        return await attempt();
      } catch (error) {
        if (!this.isTemporary(error) || performance.now() >= deadlineMs) throw error;
        if (causeOf(error) !== lastCause) onRetry(causeOf(error));
        lastCause = causeOf(error);
      }
      await pause(Math.max(0, Math.min(backoffMs(RETRY, failures), deadlineMs - performance.now())), stop);
    }
    throw new CommandError(ExitStatus.failure, "interrupted; nothing is mounted");
  }
}

/** An error's message without the remedy at its end. */
export function causeOf(error: unknown): string {
  return failureOf(error).message.replace(/; [^;]*$/, "");
}

function hasExpired({ cert }: Credentials): boolean {
  return certificateEnd(cert) <= new Date();
}

async function openAndWarn(config: Started): Promise<Credentials> {
  const credentials = await openCredentials(config);
  const warning = expiryWarning(credentials);
  // Expired credentials cause an error later, and need no warning.
  if (warning !== null && !hasExpired(credentials)) process.stderr.write(`kiseki: warning: ${warning}\n`);
  return credentials;
}
