/** Replaces Bun's sources of nondeterminism. The product binds them when it loads, so it must be imported dynamically, after this module. */
import { installDisk } from "./disk.ts";
import { installRandom } from "./random.ts";
import { installTime } from "./time.ts";
import { installWorkers } from "./workers.ts";

installRandom();
installDisk();
installTime();
await installWorkers();
Object.assign(Bun, {
  // A restarted mount starts `kiseki scrub` for the pool of its dead process, and only logs a failure.
  spawn: () => {
    throw new Error("the simulator starts no processes");
  },
  // A node's control socket: nothing connects to it here.
  serve: ({ unix }: { unix: string }) => {
    require("node:fs").writeFileSync(unix, "");
    return { stop: async () => {}, unref: () => {} };
  },
});
