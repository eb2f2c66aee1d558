/** kiseki sync deletes only what it can prove to be unwanted. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";
import { project } from "./sync-site.ts";

afterAll(cleanUp);

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});

const RELEASED = await releaseBinary();
const OVERLAP = /^2 kiseki: .* overlap; .*\n$/;

test("[SYNC-7] an overlap is found behind any mount of the namespace, but not in a snapshot or a namesake", async () => {
  const { name, sh, failure, mount } = await project(node);
  await using _whole = await mount("whole", "fsname=other");
  await sh("mkdir -p whole/a/b; echo only > whole/a/b/b; ln -s a/b whole/link; kiseki snapshot create $NS v1");
  await using _part = await mount("part", "subdir=/a/b");
  await using _older = await mount("older", "rw", { binary: RELEASED });
  expect(await failure("kiseki sync $NS/link older/a --delete")).toMatch(OVERLAP);
  await sh(`kiseki namespace rename ${name} renamed; kiseki namespace create ${name}`);
  for (const pair of ["part whole/a", "part/b kiseki://renamed/a", "kiseki://renamed/a part/new", "kiseki://renamed/link whole"])
    expect(await failure(`kiseki sync ${pair} --delete`), pair).toMatch(OVERLAP);
  await sh("kiseki sync whole $NS --delete; kiseki sync whole/.kiseki/snapshots/v1 kiseki://renamed --delete");
  expect(await sh("ls part/; cat part/b; kiseki cat $NS/a/b/b")).toBe("b\nonly\nonly\n");
});

test("[SYNC-7] bind mounts and links do not hide a local overlap, and no mount point is emptied", async () => {
  const { sh, failure, mountOther } = await project(node);
  await sh("mkdir -p in/sub out links; echo only > in/sub/f; touch out/old; ln -s ../in/sub/f links/f");
  await mountOther("bound", "--bind in/sub");
  await mountOther("out/inner", "--bind in/sub");
  for (const pair of ["bound in", "in bound/new", "links/f bound"])
    expect(await failure(`kiseki sync ${pair} --delete`), pair).toMatch(OVERLAP);
  expect(await failure("kiseki sync in out --delete-before --force")).toMatch(/^1 .*out\/inner: this is the source/);
  expect(await failure("kiseki sync out in --delete --force")).toMatch(/^1 .*out\/inner: this is the destination/);
  expect(await failure("kiseki sync links out --delete --force")).toMatch(/^1 .*out\/inner: a mount point/);
  expect(await sh("ls in/sub; cat in/sub/f out/old")).toBe("f\nonly\n");
});

test("[SYNC-4] a source without files deletes only with --force, and too many deletions delete nothing", async () => {
  const { sh, failure } = await project(node);
  await sh("mkdir -p in/{lost+found,empty} out/d; touch in/lost+found/1 in/a.log out/d/{1,2}");
  expect(await failure("kiseki sync in out --delete-before --exclude '*.log'")).toMatch(/^1 .*no files to copy.*--force/);
  expect(await failure("kiseki sync in out --delete --max-delete 2 --force")).toMatch(/^1 .*--max-delete is 2, but 3 would/);
  expect(await sh("ls out/d")).toBe("1\n2\n");
  expect(await sh("kiseki sync in out --delete --max-delete 3 --exclude '*.log' --force")).toContain("3 deleted");
});

test("[SYNC-10] --delete refuses the parent of a copy, and shows the likely command", async () => {
  const { name, sh, failure } = await project(node);
  await sh(`mkdir -p sets/{cats/cats,dogs,owls} in; touch sets/{.,cats}/{README,LICENSE,labels} sets/{cats/{1,2},dogs/1,owls/1}
    mv sets/cats in; kiseki sync sets $NS/sets; kiseki sync in $NS/in; cp -a sets before`);
  const root = `kiseki://${name}`;
  const pairs = [
    ["in/cats", `${root}/sets`],
    ["in/cats/", `${root}/sets/`],
    [`${root}/in/cats`, "sets/"],
    [`${root}/in/cats`, `${root}/sets`],
  ] as const;
  for (const [from, to] of pairs) {
    const likely = `: kiseki sync --delete ${from} ${to.replace(/\/$/, "")}/cats\n`;
    expect(await failure(`kiseki sync -a --delete ${from} ${to}`)).toEndWith(likely);
  }
  await sh("kiseki sync $NS/sets after; diff -r before after; diff -r before sets; kiseki sync in/cats sets/cats --delete");
  expect(await failure("cd in/cats; kiseki sync . ../../sets --delete-before")).toMatch(/^1 .*--force.*sets\/cats\n$/);
  // The same mistake without --delete has made the parent look like a copy.
  expect(await failure("rmdir in/cats/cats; kiseki sync in/cats sets; kiseki sync in/cats sets --delete")).toMatch(/^1 .*such as cats/);
  await sh("kiseki sync in/cats sets --delete --force; diff -r in/cats sets");
});

test("[SYNC-10] an ordinary mirror needs no --force", async () => {
  const { sh } = await project(node);
  await sh(`mkdir -p a/{a,b,c,d} out/lost+found same; touch a/{1..6} a/a/f
    mirror() { for to in out same/a; do kiseki sync a $to --delete; diff -r a $to >&2; done; }
    mirror; rm -r a/{c,d,3,4,5,6}; mirror; mv a/2 a/7; mirror; touch a/{10..20}; mirror; rm a/20; touch a/{30..59}; mirror
    rm -r a/{1,7,??}; mkdir a/{x,y,z}; kiseki sync a same/a --delete; diff -r a same/a`);
});

test("[SYNC-4] on a disk that ignores case, a renamed entry is replaced, and two names that collide are reported", async () => {
  const { sh, failure, mountOther } = await project(node);
  await sh("truncate -s 8M image; mkfs.exfat image; mkdir -p in/Set; echo 1 > in/Set/f; echo 2 > in/Note");
  await mountOther("disk", "-t exfat-fuse -o loop image");
  await sh("kiseki sync in disk/d; kiseki sync disk/d back; mv in/Set in/set; mv in/Note in/note");
  expect(await failure("kiseki sync in disk/d")).toMatch(/^1 .*ignores case, and has Set in its place/s);
  await sh("kiseki sync in disk/d --delete; diff -r in disk/d; kiseki sync disk/d back --delete; diff -r in back; echo three > in/NOTE");
  for (const to of ["disk/d", "disk/new"]) expect(await failure(`kiseki sync in ${to} --delete`)).toMatch(/^1 .*the source also has note/i);
  expect(await failure("kiseki sync disk/D/set disk/d --delete")).toMatch(OVERLAP);
  expect(await sh("cat disk/d/note disk/d/set/f")).toBe("2\n1\n");
});

test("[TRASH-7] sync and restore use the trash that a mount has asked for, also after its unmount", async () => {
  const { sh, mount } = await project(node);
  await sh("mkdir in; for f in a b c; do echo $f > in/$f; done; kiseki sync in $NS; kiseki snapshot create $NS v1");
  await (await mount("first", "trash_days=7")).unmount();
  expect(await sh("kiseki snapshot diff $NS v1")).toBe("");
  await sh(`rm in/a; kiseki sync in $NS --delete --trash-days 0; mv in/b in/d; kiseki sync in $NS --delete
    kiseki snapshot restore $NS v1 --no-undo`);
  await using _later = await mount("m");
  expect(await sh("kiseki trash list m/ | grep -o '/[a-d]$' | sort; getfattr -dm- m/")).toBe("/b\n/d\n");
  expect(await sh("getfattr --only-values -n trusted.kiseki.trash_days m/")).toBe("7");
});

test("--exclude-from reads rsync's lists, also as Windows saves them", async () => {
  const { cwd, sh, failure } = await project(node);
  await sh("mkdir -p in out/größe; touch {in,out}/f out/größe/1 out/a.log");
  const text = "größe/ \r\n# comment\r\n\r\n+ old.log\r\n- *.log\r\n";
  for (const list of [`\uFEFF${text}`, text.replaceAll("\n", ""), Buffer.from(`\uFEFF${text}`, "utf16le")]) {
    writeFileSync(join(cwd, "list"), list);
    await sh("touch out/old.log; kiseki sync in out --delete --exclude-from - < list");
    expect(await sh("cd out; find * -type f")).toBe("a.log\nf\ngröße/1\n");
  }
  writeFileSync(join(cwd, "list"), text, "utf16le");
  expect(await failure("kiseki sync in out --delete --exclude-from list")).toMatch(/^2 .*NUL bytes; save it as UTF-8/);
  expect(await failure("kiseki sync in out --exclude-from /dev/zero")).toMatch(/^2 .*more than 4 MiB/);
  expect(await failure("kiseki sync in out --exclude-from none")).toMatch(/^1 .*none: no such file/);
});

test("--files-from and --one-file-system copy and delete as rsync does", async () => {
  const { sh, failure, mountOther } = await project(node);
  await mountOther("in/other", "-t tmpfs none");
  await sh(String.raw`mkdir -p in/{a,b,c}/sub old/{a,b,c,other}; touch in/{a,b,c}/{f,sub/g} in/other/f old/{.,a,b,c,other}/extra
    printf './a/sub/g\r\n/b\r\n#c\r\nc/\r\n' > list; printf 'a/f\0b/sub/g\0' > list0`);
  for (const flags of ["--files-from list", "--files-from list -r", "--files-from list0 -0", "-x"]) {
    await sh(`rm -rf ours theirs; cp -a old ours; cp -a old theirs; kiseki sync in ours --delete --verify ${flags}
      rsync -a in/ theirs --delete ${flags}; diff -r ours theirs >&2`);
  }
  await mountOther("ours/scratch", "-t tmpfs none");
  await sh("touch ours/scratch/f; kiseki sync in ours --delete -x; test -e ours/scratch/f; kiseki sync in in/other/copy -x");
  expect(await failure("echo a/none | kiseki sync in new --files-from -")).toMatch(/^1 .*in\/a\/none: --files-from lists it/);
  expect(await failure("echo ../old | kiseki sync in new --files-from -")).toMatch(/^2 .*line 1: \.\.\/old/);
});

test.each(["", "--delete", "--shard 1/2"])("[SYNC-4] a file that a directory replaces counts as a deletion, with %j", async (flags) => {
  const { sh, failure } = await project(node);
  await sh("mkdir -p in/x out; touch in/x/f; echo only > out/x");
  expect(await failure(`kiseki sync in out --max-delete 0 ${flags}`)).toMatch(/^1 .*--max-delete is 0, but 1 would/s);
  expect(await sh(`cat out/x; kiseki sync in out -v ${flags} | grep ^delete`)).toBe("only\ndelete x\n");
});

test("--files-from gives the attributes of the source's root only to a new destination, or if it lists that root", async () => {
  const { sh } = await project(node);
  await sh("install -d -m 750 -o 5 in; touch in/f; mkdir -m 700 old listed; kiseki sync old $NS/old");
  await sh(`for to in old new $NS/old $NS/new; do echo ./f | kiseki sync in $to --files-from - --verify; done
    echo . | kiseki sync in listed --files-from -; kiseki sync $NS back`);
  expect(await sh("stat -c %a:%u old back/old new back/new listed")).toBe("700:0\n700:0\n750:5\n750:5\n750:5\n");
});
