// @needs ssh-keygen
/** Follows docs/operate/SLURM-SETUP.md on a real Slurm, whose one machine is also the storage node and the issuing host. */
import { afterAll, expect, test } from "bun:test";
import { followRecipe } from "../docs/recipe.ts";
import { cleanUp } from "../support/harness.ts";
import { SITE_CONF, SlurmCluster } from "./cluster.ts";

afterAll(cleanUp);

/** Stands in for ssh and sshd: it runs the forced command of the key in -i, as the user of the destination. */
const SSH = `#!/bin/bash -e
key=$(< "$2.pub")
while [[ $1 != *@head ]]; do shift; done
user=\${1%@*}
forced=$(grep -F "$key" "$(getent passwd "$user" | cut -d : -f 6)/.ssh/authorized_keys" | cut -d '"' -f 2)
exec setpriv --reuid "$user" --regid "$user" --init-groups --reset-env env SSH_ORIGINAL_COMMAND="\${*:2}" sh -c "$forced"
`;

test("the recipe for Slurm runs as printed, and its job reads a kept snapshot with a grant that ends with it", async () => {
  // Slurm has the page's slurm.conf from its start.
  const slurm = await SlurmCluster.start(SITE_CONF);
  await slurm.ok("install -m 755 /dev/stdin /usr/local/bin/ssh", SSH);
  const asRoot = [(script: string) => slurm.root(`cd /srv/admin\n${script}`)];
  const asAlice = [
    (script: string) => slurm.root('cd ~alice; setpriv --reuid alice --regid alice --init-groups --reset-env bash -ec "$(cat)"', script),
  ];
  await followRecipe("docs/operate/SLURM-SETUP.md", {
    places: { "On `n1`": asRoot, "On `head`": asRoot, "On every compute node": asRoot, "As `alice`": asAlice },
    instructions: {
      "Storage nodes, here": () =>
        slurm.ok(`echo 127.0.0.1 n1 n2 n3 head >> /etc/hosts; rm -rf /var/lib/kiseki{,-grants}; ln -s /run/storage /var/lib/kiseki
          mkdir -p /srv/admin; mv /etc/kiseki/acme.json /srv/admin`),
      "A user `alice`": () =>
        slurm.ok(`groupadd proj-climate; useradd --create-home --groups proj-climate alice
          mkdir -p /nvme/train; head -c 3000000 /dev/urandom > /nvme/train/samples`),
      "off the storage node again": () => slurm.ok("rm /srv/admin/acme.json"),
      "Copy each compute node's": () => slurm.ok("cp /etc/kiseki/grants-key.pub /srv/admin/compute1.pub"),
    },
  });
  expect(await slurm.ended("1")).toBe("COMPLETED");
  expect(await slurm.ok("cat ~alice/job.out")).toBe("3000000");
  const grants = await slurm.ok("kiseki tenant grants acme --ca /var/lib/kiseki/pki --json | grep alice@compute1:job-1");
  expect(JSON.parse(grants)).toMatchObject({ revoked: true });
  expect(await slurm.asUser("find /etc/kiseki -type f -readable | sort", "alice")).toBe(
    ["config.toml", "grants-key.pub", "grants.conf"].map((name) => `/etc/kiseki/${name}`).join("\n"),
  );
  expect(await slurm.nodeStates()).toEqual(["IDLE"]);
});
