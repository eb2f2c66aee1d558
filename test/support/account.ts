// @needs root, setpriv
/** Runs a job's processes as root or as an ordinary user. */
import { chownSync, cpSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { tempDirectory } from "./resources.ts";
import { run, runOk } from "./run.ts";

/** The user nobody. fusermount3 refuses a user that /etc/passwd lacks. */
const USER_ID = 65_534;

/** A program and its first arguments. */
export type Command = readonly string[];

export const runCommand = ([program, ...args]: Command): Promise<string> => runOk(program, args);

export class Account {
  readonly uid: number;
  /** A directory that the account owns. */
  readonly home = tempDirectory("home-");
  /** The start of a command line, which runs the rest under the account. */
  readonly via: Command;

  constructor(who: "root" | "user") {
    this.uid = who === "root" ? 0 : USER_ID;
    chownSync(this.home, this.uid, this.uid);
    const ids = [`--reuid=${this.uid}`, `--regid=${this.uid}`, "--clear-groups"];
    const environment = ["env", `--chdir=${this.home}`, "--unset=XDG_RUNTIME_DIR", `HOME=${this.home}`, `TMPDIR=${this.home}`];
    this.via = who === "root" ? [] : ["setpriv", ...ids, ...environment];
  }

  /** A path at which the account can read this file or directory. That is a copy if the checkout is below /root, for example. */
  async readable(path: string): Promise<string> {
    const [program, ...args] = [...this.via, "test", "-r", path];
    if ((await run(program, args)).status === 0) return path;
    const copy = join(tempDirectory("copy-"), basename(path));
    cpSync(path, copy, { recursive: true, dereference: true });
    await runOk("chown", ["-R", String(this.uid), dirname(copy)]);
    return copy;
  }

  /** Runs a command that must succeed. Returns its standard output. */
  runOk(...command: Command): Promise<string> {
    return runCommand([...this.via, ...command]);
  }
}
