/**
 * The one place where a shard's errors are named and reported. Every error of its database, WAL or journal passes through explain(). A bad
 * page is also reported from the read itself, so no caller can hide it by ignoring the error.
 */
import { codeOf } from "#common/code-of.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { corruptFileError } from "#common/sqlite/checked-database.ts";
import { describeBadPages } from "#common/sqlite/database-files.ts";
import { isCorruptFile, isCorruption, toNodeError } from "../tables/errors.ts";

/** Gets a corrupt record's name, or the error of a corrupt file, which names the path and the remedy. */
export type OnCorrupt = (found: string | NodeError) => void;

const SINGLE_REMEDY = "restore it from a backup, or stop the node and run: kiseki serve --repair";
const CLUSTER_REMEDY = "the node replaces it by itself while a replica with an intact copy is running";
const UNREADABLE_REMEDY = "check the disk, and the owner and mode of this file and of its -wal, -sums and -journal files";
const UNREADABLE_CODES = /^(SQLITE_(IOERR|CANTOPEN|READONLY|PERM)|EIO$|EACCES$|EISDIR$|EROFS$)/;

/** This cause satisfies isCorruptFile. The log would append the message of SQLite's own error to the remedy. */
const OF_CORRUPT_FILE = { cause: { code: "SQLITE_CORRUPT" } };

/** The part of a cluster's log that matters here. */
export interface LogRole {
  /** Whether this node writes the log. */
  readonly isOwned: boolean;
}

/** An error that explain() has handled. */
class ExplainedError extends NodeError {}

export class ShardFaults {
  /** How often the database was found corrupt since it was opened. */
  count = 0;
  /** The last corruption, without the path. */
  lastFound = "";
  readonly #path: string;
  readonly #log: LogRole | null;
  readonly #onCorrupt: OnCorrupt | undefined;
  /** The bad page that has failed the current statement. SQLite's error does not name it. */
  #badPage: number | null = null;

  /** Without `onCorrupt`, the errors are for a command's user and name the path. With it they go to clients, and only their cause does. */
  constructor(path: string, log: LogRole | null, onCorrupt?: OnCorrupt) {
    this.#path = path;
    this.#log = log;
    this.#onCorrupt = onCorrupt;
  }

  /** Runs inside SQLite's read, so the report waits until the statement has ended. */
  readonly onBadPage = (page: number): void => {
    this.count++;
    this.#badPage = page;
    queueMicrotask(() => {
      if (this.#badPage !== null) this.explain(corruptFileError(describeBadPages([this.#badPage])));
    });
  };

  /** Reports a record that fails its own checksum. */
  readonly onCorruptRecord = (record: string): void => this.#onCorrupt?.(record);

  /** Reports the error if it shows corruption. @returns the error to throw */
  explain(error: unknown): NodeError {
    const failure = toNodeError(error);
    if (failure instanceof ExplainedError) return failure;
    if (failure.code === "io" && UNREADABLE_CODES.test(codeOf(failure.cause))) {
      const message = `${this.#path}: ${failure.message}; ${UNREADABLE_REMEDY}`;
      return this.#forCaller(failure.message, new ExplainedError("io", message, { cause: failure.cause }));
    }
    // A replica that only lags behind its log needs a new copy, but is not corrupt. An owner that does must hand its tenant over.
    if (!(this.#log?.isOwned === false ? isCorruptFile(failure) : isCorruption(failure))) return failure;
    const page = this.#badPage;
    this.#badPage = null;
    this.count++;
    this.lastFound = page === null ? failure.message : describeBadPages([page]);
    const named = new ExplainedError("damaged", this.describe(this.lastFound), isCorruptFile(failure) ? OF_CORRUPT_FILE : {});
    this.#onCorrupt?.(named);
    return this.#forCaller(`the namespace's database is corrupt: ${this.lastFound}`, named);
  }

  /** Reports a consequence of the corruption that explain() has just found. @returns the error to throw */
  consequence(what: string): NodeError {
    const text = `${what}: ${this.lastFound}`;
    const named = new ExplainedError("damaged", this.describe(text), OF_CORRUPT_FILE);
    this.#onCorrupt?.(named);
    return this.#forCaller(text, named);
  }

  /** Adds the path and the remedy to the description of some corruption. */
  describe(found: string): string {
    return `${this.#path}: ${found}; ${this.#log === null ? SINGLE_REMEDY : CLUSTER_REMEDY}`;
  }

  #forCaller(message: string, named: NodeError): NodeError {
    return this.#onCorrupt === undefined ? named : new ExplainedError(named.code, message, { cause: named });
  }
}
