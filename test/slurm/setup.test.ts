/** Follows docs/operate/SLURM-SETUP.md, and then tries the logins of that site. */
import { afterAll, expect, test } from "bun:test";
import { scopeOfCertificate } from "#common/pki/grant-scope.ts";
import { cleanUp } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import type { RunResult } from "../support/run.ts";
import { SCRIPTS } from "./cluster.ts";
import { RecipeSite } from "./recipe-site.ts";

afterAll(cleanUp);

const SSH = "ssh -T -o BatchMode=yes -o HostbasedAuthentication=yes";
const SUDO = "sudo -n -u kiseki-grants";
const ALICE = "alice@login datasets:ro climate:rw";

let site: RecipeSite;

/** Replaces the grant in a command's output with its label and namespaces. */
function scoped(result: RunResult): RunResult {
  const scope = result.stdout === "" ? null : scopeOfCertificate(JSON.parse(result.stdout).cert);
  const namespaces = scope?.namespaces.map(({ ns, isWritable }) => `${ns}:${isWritable ? "rw" : "ro"}`) ?? [];
  return { ...result, stdout: [scope?.label ?? "", ...namespaces].join(" ") };
}

const logIn = async (user: string, command = `${SSH} head`) => scoped(await site.run(user, command));
const map = (body: string) => site.slurm.ok("cat >> /etc/kiseki/grants.conf", `namespaces_of_job() { ${body}; }\n`);
const granted = (stdout: string, stderr: unknown = "") => ({ status: 0, stdout, stderr });
const refused = (text: string) => ({ stdout: "", stderr: expect.stringContaining(text) });

test("the recipe for Slurm runs as printed, and its job reads a kept snapshot with a grant that ends with it", async () => {
  site = await RecipeSite.start();
  const { slurm } = site;
  expect(await slurm.ended("1")).toBe("COMPLETED");
  expect(await slurm.ok("cat ~alice/job.out")).toBe("3000000");
  const grants = await slurm.ok("kiseki tenant grants acme --ca /var/lib/kiseki/pki --json | grep alice@compute1:job-1");
  expect(JSON.parse(grants)).toMatchObject({ revoked: true });
  const maySnapshot = await slurm.ok("kiseki tenant grants acme --ca /var/lib/kiseki/pki | grep -e --snapshots | cut -f 4 | sort -u");
  expect(maySnapshot).toBe("alice@login");
  expect(await slurm.asUser("find /etc/kiseki -type f -readable | sort", "alice")).toBe(
    ["config.toml", "grants-key.pub", "grants.conf"].map((name) => `/etc/kiseki/${name}`).join("\n"),
  );
  expect(await site.ok("root", "ls /etc/kiseki; grep -rl 'PRIVATE KEY' ~alice --exclude-dir projects || true")).toBe("config.toml");
  expect(await slurm.nodeStates()).toEqual(["IDLE"]);
});

test("a login's grant is that of the authenticated user, whatever the caller says", async () => {
  await site.slurm.ok(`useradd --create-home bob; echo 'namespaces_of_job() { echo climate; }' | cat /etc/kiseki/grants.conf - > /run/own.conf
    echo 'Defaults>kiseki-grants !env_reset, setenv, env_keep += "SUDO_* KISEKI_*"' > /etc/sudoers.d/lax`);
  expect(await logIn("alice")).toEqual(granted(ALICE));
  const claims = "env SUDO_UID=$(id -u alice) SUDO_USER=alice USER=alice KISEKI_GRANTS_CONF=/run/own.conf";
  const login = `${SCRIPTS}/grant.sh --login`;
  const onHead = (command: string) => site.slurm.root(`setpriv --reuid bob --regid bob --init-groups ${command}`);
  const bob = granted("bob@login datasets:ro");
  expect(await logIn("bob", `${claims} ${SSH} -o 'SendEnv *' head ${login} alice`)).toEqual(bob);
  expect(scoped(await onHead(`${claims} ${SUDO} ${login}`))).toEqual(bob);
  expect(await onHead(`${SUDO} SUDO_UID=$(id -u alice) ${login}`)).toMatchObject(refused("not allowed to set"));
  expect(await onHead(`${SUDO} ${login} alice`)).toMatchObject(refused("a password is required"));
  expect(await onHead(`${claims} ${login}`)).toMatchObject(refused("issuer.json"));
  expect(await onHead(login)).toMatchObject(refused("must be run by sudo"));
  for (const user of ["alice", "kiseki-grants"])
    expect(await logIn("bob", `${SSH} ${user}@head`)).toMatchObject(refused("Permission denied"));
  const asNode = "ssh -i /etc/kiseki/grants-key -o BatchMode=yes kiseki-grants@head -- --login";
  expect(await site.slurm.root(asNode)).toMatchObject(refused("usage: grant.sh"));
  await site.slurm.ok("rm /etc/sudoers.d/lax");
});

test("a user gets the home of exactly her name, and a label even if that name is unusual", async () => {
  const long = "x".repeat(130);
  // useradd refuses some of these names, which a directory service allows.
  const users = ["Dana", "dana", "d.ana", "dana@lab", "dana,climate", long];
  const entries = users.map((user, i) => `${user}:*:${5000 + i}:5000::/:/bin/sh`);
  await site.slurm.ok("cat >> /etc/passwd; echo 'old proj-climate:x:5000:' >> /etc/group", `${entries.join("\n")}\n`);
  await site.administer("kiseki namespace create home-dana; kiseki namespace create home-d.ana");
  expect(await Promise.all(users.map((user) => logIn(user)))).toEqual([
    granted("Dana@login datasets:ro"),
    granted("dana@login datasets:ro home-dana:rw"),
    granted("d.ana@login datasets:ro home-d.ana:rw"),
    granted("dana_lab@login datasets:ro"),
    granted("dana_climate@login datasets:ro"),
    granted(`${long.slice(0, 122)}@login datasets:ro`),
  ]);
});

test("a group without its namespace costs a login or a job only a warning, and a job's rm uses the trash", async () => {
  await site.slurm.ok("groupadd --users alice proj-new");
  const warning = "kiseki: warning: no such namespace: new; ask the administrator\n";
  expect(await logIn("alice")).toEqual(granted(ALICE, warning));
  const job = await site.ok("alice", "sbatch --parsable --wrap 'kiseki run --mkdir /tmp/all -- rm /tmp/all/climate/bytes'");
  const output = `${warning}kiseki: job ${job} starts with its other namespaces`;
  expect(await site.slurm.result(job, "alice")).toEqual({ state: "COMPLETED", exitCode: "0:0", output });
  await site.slurm.ok("groupdel proj-new");
  expect(await site.ok("alice", "kiseki trash restore projects/climate/bytes > /dev/null; cat projects/climate/bytes")).toBe("3000000");
});

test("[CRED-16] a login's mount renews its grant, reports a new project, and loses only the one that its user has left", async () => {
  const revoke = "kiseki tenant revoke acme --user alice";
  const until = (script: string) => site.slurm.untilTrue(script, async () => (await site.run("alice", script)).status === 0);
  await site.administer(
    `groupadd --users alice proj-optics; kiseki namespace create optics --owner root:proj-optics --mode 2770; ${revoke}`,
  );
  await until("kiseki status projects | grep 'adds namespace optics; to use that, run: kiseki mount --replace /home/alice/projects'");
  await site.ok("alice", "kiseki mount --replace projects; echo lens > projects/optics/file; sync projects/optics/file");

  await site.administer(`gpasswd --delete alice proj-climate; ${revoke}`);
  expect(await logIn("alice")).toEqual(granted("alice@login datasets:ro optics:rw"));
  await until("test \"$(ls projects | xargs)\" = 'datasets optics' && echo mirror > projects/optics/later && sync projects/optics/later");
  await until("! cat projects/climate/bytes");
  expect(await site.administer("kiseki cat kiseki://optics/file; kiseki cat kiseki://optics/later")).toBe("lens\nmirror");
  await site.ok("alice", "kiseki umount projects");
});

longTest("a user with too many namespaces gets the first ones", async () => {
  const names = Array.from({ length: 65 }, (_, i) => `p${i}`);
  await site.administer(`printf '%s\\n' ${names.join(" ")} | xargs -n 1 -P 4 kiseki namespace create`);
  await map(`printf '%s\\n' ${names.join(" ")}`);
  const kept = names.slice(0, 64).map((name) => `${name}:rw`);
  expect(await logIn("bob")).toEqual(
    granted(`bob@login ${kept.join(" ")}`, expect.stringContaining("at most 64 namespaces, so it omits p64;")),
  );
});

test("a user without any namespace is told so", async () => {
  await map('echo "home-$1"');
  expect(await site.run("bob", "kiseki namespace list")).toMatchObject(refused("user bob has no namespace in tenant acme"));
  await map("echo absent");
  expect(await logIn("bob")).toMatchObject(refused("no such namespace: absent"));
});
