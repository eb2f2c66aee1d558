/** Asks for a passphrase on the terminal, without showing it, or reads it from a file or a command. */
import { isUtf8 } from "node:buffer";
import { closeSync, fstatSync, openSync, readSync, writeSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { firstLine } from "./byte-order-mark.ts";
import { CommandError, ExitStatus, usageError } from "./failure.ts";
import { isPrivateFile } from "./private-file.ts";

/** Bytes of a passphrase file at most: a longer one is some other file. */
const PASSPHRASE_MAX_BYTES = 4096;
const COMMAND_NAME = "the passphrase command";

/** Bytes of a passphrase command's output at most. A password manager may print notes after the first line. */
const OUTPUT_MAX_BYTES = 1 << 20;

/** A passphrase's source is plain data, because it is part of a mount's settings. */
export type PassphraseSource = { readonly file: string } | { readonly command: string };

/**
 * The passphrase's file or command, or null if neither was given, so the terminal is asked. `option` is the options' common prefix.
 * @throws CommandError if both were
 */
export function passphraseSource(file: string | undefined, command: string | undefined, option = "--passphrase"): PassphraseSource | null {
  if (file !== undefined && command !== undefined) throw usageError(`give either ${option}-file or ${option}-command`);
  return file !== undefined ? { file } : command !== undefined ? { command } : null;
}

/** Reads a passphrase's bytes without decoding them. @throws CommandError, or the system's error */
export function readPassphrase(source: PassphraseSource): Buffer {
  return "file" in source ? readPassphraseFile(source.file) : runPassphraseCommand(source.command);
}

/** The command may contain a token, so no message repeats it. It cannot consume this process's standard input. */
function runPassphraseCommand(command: string): Buffer {
  const { stdout, exitCode, signalCode } = Bun.spawnSync(["/bin/sh", "-c", command], {
    stdin: "ignore",
    stderr: "inherit",
    maxBuffer: OUTPUT_MAX_BYTES,
  });
  const failure = (what: string): CommandError => {
    stdout.fill(0);
    return new CommandError(ExitStatus.failure, `${COMMAND_NAME} ${what}; it must print the passphrase as its first line, and exit with 0`);
  };
  if (stdout.length > PASSPHRASE_MAX_BYTES && !stdout.subarray(0, PASSPHRASE_MAX_BYTES + 1).includes("\n"))
    throw failure("printed too long a line");
  if (exitCode !== 0) throw failure(signalCode === undefined ? `exited with status ${exitCode}` : `was ended by ${signalCode}`);
  if (firstLine(stdout).length === 0) throw failure("printed no passphrase");
  return stdout;
}

/**
 * The undecoded content of the file, which only its owner may read. It may be a pipe.
 * @throws CommandError, or the system's error.
 */
function readPassphraseFile(path: string): Buffer {
  using opened = closing(openSync(path, "r"));
  const stat = fstatSync(opened.fd);
  if (stat.isFile() && !isPrivateFile(opened.fd, stat.mode)) {
    throw new CommandError(ExitStatus.failure, `${path}: group or others can access this file; run: chmod 600 ${path}`);
  }
  const buffer = Buffer.alloc(PASSPHRASE_MAX_BYTES + 1);
  let length = 0;
  for (let got = -1; got !== 0 && length < buffer.length; length += got)
    got = readSync(opened.fd, buffer, length, buffer.length - length, null);
  const content = buffer.subarray(0, length);
  // A password manager may write any amount of notes to a pipe after the first line.
  if (length > PASSPHRASE_MAX_BYTES && (stat.isFile() || !content.includes("\n"))) {
    throw new CommandError(ExitStatus.failure, `${path}: too long for a passphrase file`);
  }
  if (/^\r?(?:\n|$)/.test(content.toString("latin1", 0, 2))) throw emptyLine(path);
  return content;
}

function emptyLine(path: string): CommandError {
  return new CommandError(ExitStatus.failure, `${path}: the first line is empty; it must be the passphrase`);
}

/** Reads a passphrase like readPassphrase, and checks that it is fit to be set. */
export function readNewPassphrase(source: PassphraseSource): Buffer {
  const path = "file" in source ? source.file : COMMAND_NAME;
  const content = readPassphrase(source);
  if (firstLine(content).length === 0) throw emptyLine(path);
  requireWholePassphrase(content, path);
  return content;
}

/** Random bytes contain a line feed by chance, and the rest of them would be ignored. `option` gives another passphrase. @throws CommandError */
export function requireWholePassphrase(content: Buffer, name: string, option?: string): void {
  const line = firstLine(content);
  if (isUtf8(content) || !content.subarray(0, line.length).equals(line) || !content.subarray(0, -1).includes("\n")) return;
  const remedy = `encode random bytes with base64${option === undefined ? "" : `, and give them with ${option}`}`;
  throw new CommandError(ExitStatus.failure, `${name}: is binary, and only the bytes before its first line feed would count; ${remedy}`);
}

/** Bun can only set up a terminal that is its input; stty(1) is part of coreutils. */
function stty(terminal: number, ...settings: string[]): string | null {
  const result = Bun.spawnSync(["stty", ...settings], { stdin: terminal, stdout: "pipe", stderr: "ignore" });
  return result.success ? result.stdout.toString().trim() : null;
}

/**
 * Asks on /dev/tty, whatever standard input and output are.
 * @throws CommandError where there is no terminal, or nothing was typed.
 */
export function askPassphrase(prompt: string): Buffer {
  let terminal: number;
  try {
    terminal = openSync("/dev/tty", "r+");
  } catch (error) {
    throw new CommandError(ExitStatus.usage, "a passphrase is needed and there is no terminal to ask on: use --passphrase-file FILE", {
      cause: error,
    });
  }
  const before = stty(terminal, "-g");
  try {
    // Ctrl-C would kill us with echo still off. Make it end the line instead, and check for it below.
    if (before === null || stty(terminal, "-echo", "-isig", "eol", "^C") === null) {
      throw new CommandError(ExitStatus.failure, "can't hide what is typed on this terminal: use --passphrase-file FILE");
    }
    writeSync(terminal, prompt);
    const typed = Buffer.alloc(PASSPHRASE_MAX_BYTES);
    // The terminal gives a whole line at once; its own line editing stays on.
    const length = readSync(terminal, typed, 0, typed.length, null);
    const passphrase = typed.subarray(0, length);
    if (passphrase.includes("\u0003")) throw new CommandError(ExitStatus.failure, "interrupted");
    if (firstLine(passphrase).length === 0) throw new CommandError(ExitStatus.failure, "no passphrase was typed");
    return passphrase;
  } finally {
    if (before !== null) {
      stty(terminal, before);
      writeSync(terminal, "\n");
    }
    closeSync(terminal);
  }
}

/** Asks twice, since the input is hidden. @throws CommandError as askPassphrase does, and if the two differ */
export function askNewPassphrase(prompt: string): Buffer {
  const passphrase = askPassphrase(prompt);
  if (!passphrase.equals(askPassphrase("Once more: "))) throw usageError("the passphrases differ");
  return passphrase;
}
