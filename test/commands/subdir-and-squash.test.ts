/** The mount options subdir and root_squash. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { renameSync } from "node:fs";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const TEST_MS = 120_000;
let node: TestNode;
let whole: TestMount;

const sh = (mount: TestMount, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd: mount.path });

beforeAll(async () => {
  node = await TestNode.start();
  whole = await TestMount.mount(node);
  await sh(whole, "mkdir -p project/train/a; echo one > project/train/a/f; echo top > outside; ln -s project link");
}, TEST_MS);
afterAll(cleanUp);

describe("subdir", () => {
  let part: TestMount;
  beforeAll(async () => {
    part = await TestMount.mount(node, { args: ["-o", "subdir=project/train/"] });
  }, TEST_MS);

  test(
    "shows the directory as the root, and each mount sees the other's changes",
    async () => {
      expect(await sh(part, "ls; cat a/f; test ! -e new; echo two > g; sync .")).toBe("a\none\n");
      expect(await sh(whole, "cd project/train; cat g; mv g new; chmod 750 .")).toBe("two\n");
      expect(await sh(part, "ls; cat new; stat -c %a .")).toBe("a\nnew\ntwo\n750\n");
    },
    TEST_MS,
  );

  test(
    "renames, links and copies into the mount's top directory stay there",
    async () => {
      await sh(part, "echo moved > a/tmp; ln a/f linked; cp a/f copied");
      renameSync(`${part.path}/a/tmp`, `${part.path}/outside`);
      await sh(part, "mv copied renamed; sync .");
      const shown = await sh(whole, "cat outside; cd project/train; cat outside linked renamed; rm outside linked renamed; ls ../..");
      expect(shown).toBe("top\nmoved\none\none\nlink\noutside\nproject\n");
    },
    TEST_MS,
  );

  test(
    "commands take paths in the mount",
    async () => {
      const json = async (...args: string[]) => JSON.parse((await kiseki([...args, "--json"])).stdout);
      expect(await json("info", `${part.path}/a/f`)).toMatchObject({ type: "file", size: "4" });
      expect(await json("info", part.path)).toMatchObject({ entries: 2 });
      expect(await json("warmup", `${part.path}/a`)).toMatchObject({ path: "/a", files: 1, bytes: 4 });
      expect(await kiseki(["stage", "--release", `${part.path}/a`])).toMatchObject({ status: 0 });
      expect(await json("fsck", part.path)).toMatchObject({ problems: 0 });
      expect((await kiseki(["fsck", part.path])).stderr).toContain("only subdir /project/train is checked");
      expect(await kiseki(["du", part.path])).toMatchObject({ status: 0, stderr: "" });
    },
    TEST_MS,
  );

  test(
    "follows a renamed directory through a crash and a live upgrade, and unmounts after its deletion",
    async () => {
      await sh(whole, "mv project/train project/moved; mkdir project/train");
      const refusal = { status: 1, stdout: "", stderr: expect.stringContaining("subdir /project/train was renamed") };
      for (const command of [["warmup"], ["stage", "--dataset"]]) expect(await kiseki([...command, part.path])).toMatchObject(refusal);
      const { pid } = part;
      process.kill(pid, "SIGKILL");
      await until(() => part.log().includes("this process recovers the mount"), "the restart");
      expect(await sh(part, "ls")).toBe("a\nnew\n");
      expect(await kiseki(["mount", "--replace", part.path])).toMatchObject({ status: 0 });
      await sh(whole, "rm project/moved/new");
      expect(await sh(part, "ls")).toBe("a\n");
      const changed = await kiseki(["mount", "--replace", part.path, "-o", "subdir=/project"]);
      expect(changed).toMatchObject({ status: 2, stderr: expect.stringContaining("subdir: can't be changed") });
      await sh(whole, "rm -r project/moved");
      expect((await run("touch", [`${part.path}/late`])).status).toBe(1);
      await part.unmount();
    },
    TEST_MS,
  );

  test.each([
    ["/project/none", 1, "/project/none does not exist"],
    ["/outside", 1, "/outside is not a directory"],
    ["/link/train", 1, "/link is a symbolic link"],
    ["/project/..", 2, 'without ".."'],
  ])(
    "refuses %s",
    async (path, status, message) => {
      const options = [...(await mountArguments(node)), "--cache-dir", tempDirectory("cache-"), "-o", `subdir=${path}`];
      expect(await kiseki(["mount", mountpoint(), ...options])).toMatchObject({ status, stderr: expect.stringContaining(message) });
    },
    TEST_MS,
  );
});

test(
  "root_squash gives root the rights of the anonymous user",
  async () => {
    await sh(
      whole,
      "mkdir -m 777 open; mkdir -m 1777 shared; mkdir -m 700 private; touch private/f shared/other; echo secret > secret; chmod 600 secret",
    );
    const squashed = await TestMount.mount(node, { args: ["-o", "root_squash,anonuid=1234,anongid=5678"] });
    const allowed = "cd open; echo x > own; mkdir d; mv own d; chmod 600 d/own; touch d/own; stat -c %u:%g d d/own; cat d/own; rm -r d";
    expect(await sh(squashed, `cat outside; ${allowed}`)).toBe("top\n1234:5678\n1234:5678\nx\n");
    // A writable descriptor outlasts the permission.
    const truncates = `python3 -c 'import os; fd = os.open("open/kept", os.O_WRONLY | os.O_CREAT, 0o444); os.ftruncate(fd, 3)'`;
    expect(await sh(squashed, `${truncates}; stat -c %s open/kept; rm -f open/kept`)).toBe("3\n");
    const refused = {
      "Permission denied": ["cat secret", "ls private", "stat private/f", "touch file", "echo >> outside", "rm outside", "mkdir d"],
      "Operation not permitted": [
        "rm shared/other",
        "mv shared/other shared/mine",
        "chmod 777 outside",
        "touch -c -d 2020-01-01 outside",
        "touch open/own; chown 0 open/own",
        "mknod open/null c 1 3",
      ],
    };
    for (const [message, scripts] of Object.entries(refused)) {
      for (const script of scripts) {
        const { stderr } = await run("bash", ["-c", script], { cwd: squashed.path, env: { LC_ALL: "C" } });
        expect({ script, stderr }).toEqual({ script, stderr: expect.stringContaining(message) });
      }
    }
    await squashed.unmount();
  },
  TEST_MS,
);
