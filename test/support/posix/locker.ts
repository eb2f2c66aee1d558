// @needs python3
/** A process that opens, locks, reads and writes files on command, for tests of contending processes. */
import { Dialog } from "../run.ts";

const PROGRAM = `
import errno, fcntl, os, signal, struct, sys
fds = {}
def alarm(*_): raise InterruptedError(errno.EINTR, "alarm")
signal.signal(signal.SIGALRM, alarm)
# The timer starts with the next command. Between two commands its signal would end the process.
alarms = []
KINDS = {"sh": 0, "ex": 1, "un": 2}
def do(what, *words):
    if what == "pid": return os.getpid()
    if what == "alarm": alarms.append(float(words[0])); return "ok"
    if alarms: signal.setitimer(signal.ITIMER_REAL, alarms.pop())
    name, *more = words
    if what == "open": fds[name] = os.open(more[0], getattr(os, more[1]) | os.O_CREAT, 0o644); return "ok"
    fd = fds[name]
    if what == "flock":
        how = {"sh": fcntl.LOCK_SH, "ex": fcntl.LOCK_EX, "un": fcntl.LOCK_UN}[more[0]]
        fcntl.flock(fd, how if "wait" in more else how | fcntl.LOCK_NB); return "ok"
    if what == "range":
        command = (38 if "wait" in more else 37) if "ofd" in more else (7 if "wait" in more else 6)
        fcntl.fcntl(fd, command, struct.pack("hhqqi4x", KINDS[more[0]], 0, int(more[1]), int(more[2]), 0)); return "ok"
    if what == "who":
        kind, _, start, length, pid = struct.unpack("hhqqi4x", fcntl.fcntl(fd, 5, struct.pack("hhqqi4x", 1, 0, int(more[0]), int(more[1]), 0)))
        return "nobody" if kind == 2 else f"{['sh', 'ex'][kind]} {start} {length} pid {pid}"
    if what == "read": return os.pread(fd, 1_000, 0).decode() or "nothing"
    if what == "write": return os.pwrite(fd, more[0].encode(), 0)
    if what == "fsync": os.fsync(fd); return "ok"
    if what == "truncate": os.ftruncate(fd, 0); return "ok"
    if what == "close": os.close(fds.pop(name)); return "ok"
for line in sys.stdin:
    try: print(do(*line.split()), flush=True)
    except OSError as error: print("EDEADLK" if error.errno == errno.EDEADLK else errno.errorcode[error.errno], flush=True)
`;

export class Locker {
  readonly #dialog = new Dialog("python3", ["-c", PROGRAM]);

  /** The reply of the process: a result, or the errno's name. */
  async do(command: string): Promise<string> {
    this.#dialog.say(command);
    return (await this.#dialog.line()) ?? "the program has ended";
  }

  /** Commands in a row, with their replies. */
  async all(...commands: string[]): Promise<string[]> {
    const responses: string[] = [];
    for (const command of commands) responses.push(await this.do(command));
    return responses;
  }

  async kill(): Promise<void> {
    process.kill(Number(await this.do("pid")), "SIGKILL");
    await this.#dialog.end();
  }

  end(): Promise<string> {
    return this.#dialog.end();
  }
}
