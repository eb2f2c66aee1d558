/**
 * Serves the policy (policy-document.ts) on a running node. The file is checked at each request, so `kiseki policy set` (policy-file.ts)
 * applies from the next session on.
 *
 * If the file is unreadable or invalid, the last good version stays in force. If there was none since the node started, sessions get the
 * strictest policy, because caching against the operator's will is worse than reading slowly.
 */

import { type FileFormat, loadFile, ReloadedFile } from "#common/config/reloaded-file.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { type CeilingKey, type EffectivePolicy, STRICTEST_POLICY } from "#common/protocol/model/policy.ts";
import { EMPTY_DOCUMENT, type PolicyDocument, parsePolicyDocument, policyOfSession, unsetKeys } from "./policy-document.ts";

const FORMAT: FileFormat<PolicyDocument> = { absent: EMPTY_DOCUMENT, parse: parsePolicyDocument };

export class PolicyStore {
  readonly #path: string;
  readonly #logger: Logger;
  readonly #file: ReloadedFile<PolicyDocument>;

  constructor(path: string, logger: Logger) {
    this.#path = path;
    this.#logger = logger;
    this.#file = new ReloadedFile(path, FORMAT);
  }

  /** The current policy for a session of these namespaces. */
  effective(tenant: string, namespaces: readonly string[], workload: string | null): EffectivePolicy {
    this.refresh();
    const document = this.#file.value;
    return document === null ? STRICTEST_POLICY : policyOfSession(document, tenant, namespaces, workload);
  }

  /** The keys that no level sets, in the policy that `effective` has just returned. */
  unset(tenant: string, namespaces: readonly string[], workload: string | null): CeilingKey[] {
    return this.#file.value === null ? [] : unsetKeys(this.#file.value, tenant, namespaces, workload);
  }

  /** The problem that kiseki status shows, or null if the file is in force. */
  get problem(): string | null {
    this.refresh();
    return this.#describeFailure();
  }

  #describeFailure(): string | null {
    const { failure, value } = this.#file;
    if (failure === null) return null;
    const instead = value === null ? "new sessions cache nothing until it is corrected" : "the previous policy stays in force";
    return `policy.json can't be read, so ${instead}: ${failure}`;
  }

  /** Reads the file if it has changed. */
  refresh(): void {
    if (!this.#file.refresh()) return;
    const problem = this.#describeFailure();
    if (problem !== null) this.#logger.error({ path: this.#path }, problem);
    else if (this.#file.value !== EMPTY_DOCUMENT) this.#logger.info({ path: this.#path }, "policy read; it applies to new sessions");
  }
}

/**
 * The file as it is now, for the commands that show and change it. No file: nothing has been set.
 * @throws Error, one line
 */
export function readPolicyDocument(path: string): PolicyDocument {
  try {
    return loadFile(path, FORMAT);
  } catch (error) {
    throw new Error(`${path}: ${messageOf(error)}; correct the file, or delete it to remove all policies`, { cause: error });
  }
}
