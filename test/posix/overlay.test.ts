/** O_TMPFILE, RENAME_WHITEOUT and birth times, and a mount as the upper directory of overlayfs. */
import { expect, test } from "bun:test";
import { chmodSync } from "node:fs";
import { dirname } from "node:path";
import { Dialog, KISEKI, run, runOk, TestMount, tempDirectory } from "../support/harness.ts";
import { PosixLab, py } from "../support/posix/posix.ts";
import { ALICE, ROOT, runAs, runOkAs, type TestUser } from "../support/posix/users.ts";

const lab = new PosixLab();
const LINK = py`
  def flink(fd, name):
      os.link(f"/proc/self/fd/{fd}", name, src_dir_fd=os.open("/", O.O_PATH), follow_symlinks=True)
`;

lab.same(
  "[TMP-1] O_TMPFILE creates a file without a name, which linkat can give it",
  LINK +
    py`
    fd = os.open(".", O.O_TMPFILE | O.O_RDWR, 0o666)
    os.write(fd, pattern(100_000)); os.fchmod(fd, 0o640); os.setxattr(fd, "user.a", b"1")
    show_stat(fd); show("names", listing())
    put("taken"); do("over a name", flink, fd, "taken")
    do("link", flink, fd, "f"); do("again", flink, fd, "g")
    os.write(fd, b"later"); os.close(fd)
    show("xattr", os.getxattr("g", "user.a"))
    fd = os.open(".", O.O_TMPFILE | O.O_WRONLY | O.O_EXCL, 0o600); do("with O_EXCL", flink, fd, "never"); os.close(fd)
    fd = os.open("taken", O.O_RDONLY); os.unlink("taken"); do("deleted", flink, fd, "never"); os.close(fd)
    as_user(NOBODY, NOBODY, lambda: ok("closed directory", os.open, ".", O.O_TMPFILE | O.O_RDWR))
    tree()
  `,
  { shows: ["link: ok", "with O_EXCL: ENOENT", "closed directory: EACCES"] },
);

lab.same(
  "[TMP-2] RENAME_WHITEOUT leaves a whiteout under the old name",
  py`
    os.mkdir("d"); os.mkdir("sub"); os.mkdir("empty"); put("a", "a"); put("b", "b"); put("c", "c")
    do("same directory", renameat2, "a", "a2", RENAME_WHITEOUT)
    do("replacing", renameat2, "b", "a2", RENAME_WHITEOUT)
    do("no replace", renameat2, "c", "a2", RENAME_WHITEOUT | RENAME_NOREPLACE)
    do("exchange", renameat2, "c", "a2", RENAME_WHITEOUT | RENAME_EXCHANGE)
    do("directory", renameat2, "sub", "d/sub", RENAME_WHITEOUT)
    do("over a directory", renameat2, "d/sub", "empty", RENAME_WHITEOUT)
    do("not empty", os.rmdir, "d"); do("remove one", os.unlink, "a")
    show_stat("."); tree()
  `,
  { shows: ["directory: ok", "exchange: EINVAL", "not empty: ENOTEMPTY"] },
);

test("[ATTR-6] the birth time is the time of creation, and outlasts changes on another mount", async () => {
  await using other = await TestMount.mount(lab.node);
  const sh = ({ path }: TestMount, script: string): Promise<string> => runOkAs(ROOT, path, script);
  const born = await sh(lab.mount, "mkdir born; cd born; mkdir d; mkfifo p; ln -s p l; mknod c c 300 70000; set -C; : > f; stat -c %y *");
  const change = "cd born; echo more >> f; chmod 700 d f p c; touch -h *; stat -c '%F %t:%T' c d; readlink l; cat f";
  expect(await sh(other, change)).toBe("character special file 12c:11170\ndirectory 0:0\np\nmore\n");
  expect(await sh(lab.mount, "stat -c %w born/*")).toBe(born);
  await other.unmount();
});

/** Changes an overlay in every way that needs something of the upper directory, and shows the result before and after a remount. */
const OVERLAY_WORK = `
  show() { (cd merged; find . -mindepth 1 -printf '%p %y %m %l\\n' | sort; find . -type f | sort | xargs md5sum); }
  mount_it() { mount -t overlay overlay -o "lowerdir=$LOWER,upperdir=$PWD/upper,workdir=$PWD/work,$OPTIONS" merged; findmnt -no VFS-OPTIONS merged | cut -c 1-2; }
  mkdir upper work merged; mount_it
  (cd merged; echo more >> big; chmod 600 dir/a; rm gone; mv moved dir/here; rm -r tree; mkdir tree; echo new > tree/new; ln -s big link; ln dir/a hard; mv dir dir2)
  show; umount merged; mount_it; show; umount merged
  (cd upper; find . -mindepth 1 -printf '%p %y\\n' | sort; getfattr -m opaque -d tree)`;

for (const [how, user, namespaces, options] of [
  ["root", ROOT, "--mount", "index=on,redirect_dir=on"],
  ["a user in a user namespace, with userxattr", ALICE, "--mount --user --map-root-user", "userxattr"],
] satisfies [string, TestUser, string, string][]) {
  test(`[TMP-3] a mount is the upper directory of overlayfs for ${how}`, async () => {
    const local = tempDirectory("overlay-");
    for (const path of [local, dirname(lab.mount.path)]) chmodSync(path, 0o755);
    const lower = "mkdir -p lower/{dir,tree/sub}; cd lower; seq 100000 > big; for f in gone moved dir/a tree/sub/f; do echo $f > $f; done";
    await runOkAs(ROOT, local, `${lower}; chown -R ${user.uid}:${user.uid} .`);
    const workIn = async (parent: string): ReturnType<typeof runAs> => {
      await runOkAs(ROOT, parent, `install -d -o ${user.uid} -g ${user.uid} overlay-${user.uid}`);
      const script = `LOWER=${local}/lower OPTIONS=${options} unshare ${namespaces} bash -e <<'END'\n${OVERLAY_WORK}\nEND`;
      return await runAs(user, `${parent}/overlay-${user.uid}`, script);
    };
    const wanted = await workIn(local);
    expect(wanted).toEqual({ status: 0, stderr: "", stdout: expect.stringMatching(/^rw\n.*\.\/gone c\n.*opaque="y"/s) });
    expect(await workIn(lab.mount.path)).toEqual(wanted);
  });
}

test("[TMP-3] fuse-overlayfs works on a mount without the option acl, also with other users' files", async () => {
  const script = `
    mkdir -p fuse/{lower/dir,upper,work}; cd fuse; echo text > lower/dir/f; chown -R 5:5 lower/dir
    fuse-overlayfs -f -o lowerdir=lower,upperdir=upper,workdir=work "$MERGED" 2> /dev/null &
    trap 'umount "$MERGED"; wait' EXIT
    until mountpoint -q "$MERGED"; do kill -0 $!; sleep 0.05; done
    (cd "$MERGED"; cat dir/f; echo more >> dir/f; mkdir dir/new; cp -a dir/f dir/new/; rm dir/f)
    cat upper/dir/new/f`;
  const result = await runAs(ROOT, lab.mount.path, `MERGED=${tempDirectory("merged-")}${script}`);
  expect(result).toEqual({ status: 0, stderr: "", stdout: "text\ntext\nmore\n" });
});

test("[TMP-1] a temporary file outlasts a crash and a replacement of the mount process, and fsck finds no fault", async () => {
  const { path } = lab.mount;
  const script = py`
    import os, sys
    O = os
    os.chdir(sys.argv[1])
  `;
  const steps = py`
    fds = [os.open(".", O.O_TMPFILE | O.O_RDWR, 0o644) for _ in range(3)]
    for fd, name in zip(fds, ["after-crash", "after-replace"]):
        for each in fds: os.write(each, b"x")
        print("written", flush=True); input()
        flink(fd, name)
  `;
  const writer = new Dialog("python3", ["-c", script + LINK + steps, path]);
  expect(await writer.line()).toBe("written");
  const births = await runOkAs(ROOT, path, "mkdir buffered; : > buffered/f; stat -c %w buffered buffered/f");
  process.kill(lab.mount.pid, "SIGKILL");
  writer.say("");
  expect(await writer.line()).toBe("written");
  await runOk(KISEKI, ["mount", "--replace", path]);
  writer.say("");
  expect(await writer.end()).toBe("");
  await lab.remount();
  expect(await runOkAs(ROOT, lab.mount.path, "cat after-crash after-replace; stat -c %w buffered buffered/f")).toBe(`xxxx${births}`);
  expect(await run(KISEKI, ["fsck", lab.mount.path])).toMatchObject({ status: 0, stderr: "" });
});
