/** The examples at the end of each command's help and manual page. Some commands declare their own in command.ts. */
import type { Command } from "commander";

const NODE = "--data-addr node1:9100 --credentials acme.json";

const EXAMPLES: Readonly<Record<string, readonly string[]>> = {
  mount: [
    "/mnt/data --data-addr node1:9100 --tenant acme",
    "/mnt/data -o cache_mode=pinned       # data_addr and tenant are in /etc/kiseki/config.toml",
    "--replace --all       # live upgrade of all mounts to this binary",
  ],
  umount: ["/mnt/data"],
  flush: ["/mnt/data"],
  serve: ["--data-dir /srv/kiseki --listen 0.0.0.0:9100"],
  "cluster init": ["--etcd https://e1:2379,https://e2:2379,https://e3:2379 --chunks s3://BUCKET/PREFIX --out cluster.json"],
  "cluster status": ["--cluster cluster.json"],
  "cluster drain": ["a --cluster cluster.json"],
  "cluster remove": ["a --cluster cluster.json"],
  "certificate replace-ca": ["--data-dir /srv/kiseki", "--cluster cluster.json"],
  "tenant create": ["acme --data-dir /srv/kiseki --out acme.json"],
  "tenant list": ["--data-dir /srv/kiseki"],
  "tenant renew": ["acme --data-dir /srv/kiseki --credentials acme.json"],
  "tenant issuer": ["acme --data-dir /srv/kiseki --credentials acme.json --label slurm --out issuer.json"],
  "tenant grant": [
    "acme --data-dir /srv/kiseki --credentials acme.json --namespace datasets --read-only --expires 48h --out job.json",
    "acme --data-dir /srv/kiseki --credentials acme.json --namespace datasets@v1 --namespace results:rw --expires 7d --out job.json",
    "acme --data-addr node1:9100 --credentials issuer.json --namespace results --expires 2h --out job.json",
  ],
  "tenant grants": ["acme --data-dir /srv/kiseki"],
  "tenant revoke": ["acme --data-dir /srv/kiseki --all"],
  "tenant rotate": [`acme ${NODE}`],
  "tenant replace-key": ["acme --data-dir /srv/kiseki --credentials acme.json --out acme-new.json"],
  "tenant limit": ["acme --bytes 10T --inodes 50M --data-dir /srv/kiseki"],
  "tenant place": ["acme --data-dir /srv/kiseki --chunks rados://POOL/NAMESPACE --ceph-user kiseki"],
  "tenant passphrase": ["acme.json"],
  "tenant shred": ["acme --data-dir /srv/kiseki"],
  "namespace create": [
    `photos ${NODE}`,
    `climate --owner alice:climate --mode 2770 --bytes 10T --credentials acme.json --data-dir /srv/kiseki`,
  ],
  "namespace list": [NODE],
  "namespace rename": [`photos pictures ${NODE}`],
  "namespace delete": [`photos ${NODE} --keep 30d`],
  "namespace undelete": [`photos ${NODE}`],
  "certificate page": ["node1 10.0.0.5 --data-dir /srv/kiseki --out page.pem"],
  "certificate operator": ["alice --data-dir /srv/kiseki --out alice.pem"],
  "certificate revoke": ["5c3f... --data-dir /srv/kiseki"],
  "cache stats": ["/mnt/data --watch"],
  "cache wipe": ["/mnt/data"],
  scrub: ["--cache-dir /nvme/kiseki"],
  stage: ["/mnt/data/train", `kiseki://datasets@v1/train --daemon --cache-dir /nvme/kiseki ${NODE}`, "--release /mnt/data/train"],
  "policy set": ["max_cache_bytes=20G trash_days=7 --data-dir /srv/kiseki --tenant acme"],
  "policy unset": ["max_cache_bytes --data-dir /srv/kiseki --tenant acme"],
  "policy get": ["--data-dir /srv/kiseki"],
  "policy show-effective": [NODE],
  gc: [`${NODE} --dry-run`],
  transports: [NODE],
  "csi node": ["--node-name node1 --data-addr store1:9100 --holder /run/kiseki/holder.sock"],
  "csi holder": ["/run/kiseki/holder.sock"],
  "csi setup": ["--data-dir /data/node --tenant kubernetes --secret kiseki-credentials"],
  man: ["mount"],
};

/** Adds the examples to the commands below `parent`. `before` is the prefix of their names, such as "tenant ". */
export function addExamples(parent: Command, before = ""): void {
  for (const command of parent.commands) {
    const name = before + command.name();
    const lines = EXAMPLES[name]?.map((example) => `  kiseki ${name} ${example}`) ?? [];
    if (lines.length > 0) command.addHelpText("after", `\n${lines.length === 1 ? "Example" : "Examples"}:\n${lines.join("\n")}`);
    addExamples(command, `${name} `);
  }
}
