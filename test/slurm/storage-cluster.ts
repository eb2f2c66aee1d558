// @needs etcd, curl
/** A storage cluster on S3 inside a Slurm cluster. Node N listens on 127.0.0.N. */
import type { TestS3 } from "../support/stores/test-s3.ts";
import type { SlurmCluster } from "./cluster.ts";

export const NODES = [1, 2, 3];
const S3_PORT = 9000;

/** Starts etcd and the nodes, with their files in /run/site. Two cores would give a node no chunk server. */
export async function startStorage(slurm: SlurmCluster, s3: TestS3): Promise<void> {
  await slurm.forward(S3_PORT, Number(new URL(s3.endpoint).port));
  const keys = Object.entries(s3.environment).map(([name, value]) => `${name}=${value}`);
  await slurm.ok(`export ${keys.join(" ")}; mkdir /run/site; cd /run/site
    etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
      --listen-peer-urls http://127.0.0.1:2380 &> etcd.out &
    until curl --fail --silent http://127.0.0.1:2379/health; do sleep 0.1; done
    kiseki cluster init --etcd http://127.0.0.1:2379 --chunks s3://${s3.bucket}/site --s3-endpoint http://127.0.0.1:${S3_PORT} \
      --lease 60s --out cluster.json
    for n in ${NODES.join(" ")}; do
      kiseki serve --cluster cluster.json --node-id node$n --data-dir node$n --listen 127.0.0.$n:9100 --http 127.0.0.$n:9400 \
        --chunk-servers 1 &> node$n.log &
    done`);
  await slurm.until(NODES.map((n) => `test -e /run/site/node${n}/listen`).join(" && "));
}
