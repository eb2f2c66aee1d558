/** Completion in bash, zsh and fish, and the manual pages. Both are generated from the command table. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";

let directory = "";
let env: Record<string, string> = {};
beforeAll(() => {
  directory = tempDirectory("shells-");
  symlinkSync(KISEKI, join(directory, "kiseki"));
  env = { PATH: `${directory}:${process.env.PATH}`, HOME: directory, LC_ALL: "C.UTF-8", MANWIDTH: "100" };
});
afterAll(cleanUp);

/** The typed text, and the candidates that completion must offer. */
const TYPED: readonly (readonly [string, readonly string[]])[] = [
  ["kiseki tena", ["tenant"]],
  ["kiseki tenant re", ["renew", "revoke"]],
  ["kiseki mount --cache-m", ["--cache-mode"]],
  ["kiseki mount /mnt --cache-mode o", ["organic"]],
  ["kiseki completion ", ["bash", "zsh", "fish"]],
  ["kiseki tenant create acme --ca fold", ["folder"]],
];

test("bash completes commands, options, their values, and directories", async () => {
  await runOk("mkdir", ["-p", join(directory, "folder")]);
  for (const [typed, expected] of TYPED) {
    const words = typed.split(" ");
    const script = `source <(kiseki completion bash); COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _kiseki; printf '%s\\n' "\${COMPREPLY[@]}"`;
    const found = (await runOk("bash", ["-c", script, "bash", ...words], { env, cwd: directory })).trim().split("\n");
    expect({ typed, found }).toEqual({ typed, found: expect.arrayContaining([...expected]) });
  }
});

test("fish completes, with descriptions", async () => {
  await runOk("mkdir", ["-p", join(directory, "folder")]);
  for (const [typed, expected] of TYPED) {
    const lines = await runOk("fish", ["-c", `kiseki completion fish | source; complete -C '${typed}'`], { env, cwd: directory });
    const found = lines.split("\n").map((line) => line.split("\t")[0]?.replace(/\/$/, ""));
    expect({ typed, found }).toEqual({ typed, found: expect.arrayContaining([...expected]) });
  }
  expect(await runOk("fish", ["-c", "kiseki completion fish | source; complete -C 'kiseki umou'"], { env })).toMatch(/^umount\t\w+/);
});

/** Types on a terminal, and waits for the shell's output. */
const TERMINAL = `
import os, pty, select, sys, time
pid, fd = pty.fork()
if pid == 0: os.execvp("zsh", ["zsh", "-f", "-i"])
seen = b""
def until(text):
    global seen
    deadline = time.time() + 40
    while text not in seen:
        if time.time() > deadline: sys.exit("never came: %r in %r" % (text, seen))
        if select.select([fd], [], [], 1)[0]: seen += os.read(fd, 65536)
    seen = seen[seen.index(text) + len(text):]
os.write(fd, b"unsetopt zle_bracketed_paste; autoload -U compinit && compinit -u -D && source <(kiseki completion zsh); PS1='rea''dy>'\\n")
until(b"ready>")
for typed, result in [("kiseki tena", "tenant "), ("kiseki mount --cache-m", "--cache-mode "), ("kiseki mount /mnt --cache-mode o", "organic ")]:
    os.write(fd, typed.encode() + b"\\t")
    until(result.encode())
    os.write(fd, b"\\x15")
os.write(fd, b"exit\\n")
print("completed")
`;

test("zsh completes on a terminal", async () => {
  expect(await runOk("python3", ["-c", TERMINAL], { env: { ...env, TERM: "dumb" } })).toBe("completed\n");
});

test("each command has a manual page that man renders without warnings", async () => {
  const pages = join(directory, "man");
  await runOk("kiseki", ["man", "--out", pages], { env });
  const commands = (await runOk("kiseki", ["complete-words", "--", ""], { env }))
    .split("\n")
    .flatMap((line) => line.match(/^[\w-]+/) ?? []);
  expect(commands.length).toBeGreaterThan(10);
  expect(readdirSync(pages).sort()).toEqual(["kiseki.1", "mount.kiseki.8", ...commands.map((name) => `kiseki-${name}.1`)].sort());
  for (const page of readdirSync(pages)) {
    const { status, stderr } = await run("man", ["--warnings", "-l", join(pages, page)], { env });
    expect({ page, status, stderr }).toEqual({ page, status: 0, stderr: "" });
  }
  const shown = await runOk("man", ["-l", join(pages, "kiseki-mount.1")], { env });
  expect(shown).toContain("--cache-mode <pinned|organic|bypass>");
  writeFileSync(join(directory, "printed"), await runOk("kiseki", ["man", "mount"], { env }));
  expect(await runOk("man", ["-l", join(directory, "printed")], { env })).toBe(shown);
  expect(await run("kiseki", ["man", "nosuch"], { env })).toMatchObject({
    status: 2,
    stderr: "kiseki: no command nosuch; see: kiseki --help\n",
  });
});
