// @needs sshd, sudo
/**
 * The site of docs/operate/SLURM-SETUP.md, with a real Slurm and sshd. One machine is the storage node, the issuing host and the compute
 * node. The login node has its own mounts, name and settings on it.
 */
import { followRecipe, type Shell } from "../docs/recipe.ts";
import type { RunResult } from "../support/run.ts";
import { SITE_CONF, SlurmCluster } from "./cluster.ts";

/** This is in the cluster's own network. A connection to it also has it as its source. */
const LOGIN_ADDRESS = "10.0.0.5";
const NODE_NAMES = "'127.0.0.1 n1' '127.0.0.2 n2' '127.0.0.3 n3'";
const ON_LOGIN_NODE = 'nsenter --target "$(< /run/login1.pid)" --mount --uts';

const START_SSHD = `rm -f /etc/ssh/ssh_host_* /etc/ssh/{shosts.equiv,ssh_known_hosts} /etc/ssh/ssh{,d}_config.d/*
  ssh-keygen -A; mkdir /run/sshd; /usr/sbin/sshd -E /run/test/sshd.log`;
/** sshd has no other way to say that it has read its settings. */
const RELOAD_SSHD = `listened() { grep -c 'Server listening on 0.0.0.0' /run/test/sshd.log; }
  before=$(listened); kill -HUP "$(< /run/sshd.pid)"; until (($(listened) > before)); do sleep 0.1; done`;
const START_LOGIN_NODE = `ip address add ${LOGIN_ADDRESS} dev lo; echo ${LOGIN_ADDRESS} login1 >> /etc/hosts
  printf '%s\\n' '127.0.0.1 localhost compute1' ${NODE_NAMES} '${LOGIN_ADDRESS} login1 head' > /run/login1.hosts
  unshare --mount --uts sh -ec 'hostname login1; mount --bind /run/login1.hosts /etc/hosts
    mount -t tmpfs -o mode=755 tmpfs /etc/kiseki; mount -t tmpfs tmpfs /tmp
    echo $$ > /run/login1.new; mv /run/login1.new /run/login1.pid; exec sleep infinity' &> /run/test/login1.log &
  until [ -e /run/login1.pid ]; do sleep 0.1; done`;

export class RecipeSite {
  readonly slurm: SlurmCluster;

  private constructor(slurm: SlurmCluster) {
    this.slurm = slurm;
  }

  /** Follows the page, and checks the output that it shows. `startNodes` replaces the single storage node: see storage-cluster.ts. */
  static async start(startNodes?: (slurm: SlurmCluster) => Promise<void>): Promise<RecipeSite> {
    // Slurm has the page's slurm.conf from its start.
    const slurm = await SlurmCluster.start(SITE_CONF, { hasStorageNode: startNodes === undefined });
    if (startNodes !== undefined) {
      await startNodes(slurm);
      await slurm.ok("ln -s site/node1 /run/storage; kiseki tenant create acme --ca /run/storage/pki --out /etc/kiseki/acme.json");
    }
    const site = new RecipeSite(slurm);
    const asRoot: Shell[] = [(script) => slurm.root(`cd /srv/admin\n${script}`)];
    const asAlice: Shell[] = [(script) => site.run("alice", script)];
    await followRecipe("docs/operate/SLURM-SETUP.md", {
      places: {
        "On `n1`": asRoot,
        "On `head`": asRoot,
        "On every compute node": asRoot,
        "On `login1`": [(script) => site.run("root", script)],
        "As `alice`": [(script) => slurm.root(becoming("alice"), script)],
        "As `alice` on `login1`": asAlice,
      },
      instructions: {
        "Storage nodes, here": () =>
          slurm.ok(`printf '%s\\n' '127.0.0.1 head' ${NODE_NAMES} >> /etc/hosts
            rm -rf /var/lib/kiseki{,-grants}; ln -s /run/storage /var/lib/kiseki
            mkdir -p /srv/admin; mv /etc/kiseki/acme.json /srv/admin`),
        "needs an SSH server": () => slurm.ok(START_SSHD),
        "A login node, here": () => slurm.ok(START_LOGIN_NODE),
        "A user `alice`": () =>
          slurm.ok(`groupadd proj-climate; useradd --create-home --groups proj-climate alice
            mkdir -p /nvme/train; head -c 3000000 /dev/urandom > /nvme/train/samples`),
        "off the storage node again": () => slurm.ok("rm /srv/admin/acme.json"),
        "Copy each compute node's": () => slurm.ok("cp /etc/kiseki/grants-key.pub /srv/admin/compute1.pub"),
        "Then reload `sshd`": () => slurm.ok(RELOAD_SSHD),
      },
    });
    return site;
  }

  /** Runs a bash script on the login node, in the user's home. */
  run(user: string, script: string): Promise<RunResult> {
    return this.slurm.root(`${ON_LOGIN_NODE} ${becoming(user)}`, script);
  }

  /** As run(), but the script must succeed. Returns standard output without the last newline. */
  ok(user: string, script: string): Promise<string> {
    return this.slurm.ok(`${ON_LOGIN_NODE} ${becoming(user)}`, script).catch((cause: Error) => {
      throw new Error(`${script}\n${cause.message}`);
    });
  }

  /** Runs a script on the issuing host, with the issuer's credentials. */
  administer(script: string): Promise<string> {
    return this.slurm.ok(`export KISEKI_DATA_ADDR=n1:9100 KISEKI_CREDENTIALS=/etc/kiseki/issuer.json\n${script}`);
  }
}

/** A command that runs the script on its standard input as `user`. */
function becoming(user: string): string {
  return `setpriv --reuid '${user}' --regid "$(id -g '${user}')" --init-groups --reset-env bash -ec "cd; $(cat)"`;
}
