// @needs root, ip, tc
/**
 * Hosts on one switch, each in its own network namespace, with faults between them. The test itself can always reach every host. Files are
 * shared, so any host's mount is usable from everywhere.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { until } from "../deadline.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";
import { cleanEnvironment, runOk } from "../run.ts";
import { declareFault } from "../warnings/warnings.ts";

export interface TestHost {
  readonly name: string;
  readonly ip: string;
  /** The prefix that runs a command on this host. */
  readonly via: readonly string[];
}

export class TestNetwork {
  readonly #id: string;
  readonly #hosts: ReadonlyMap<string, TestHost>;

  private constructor(id: string, hosts: ReadonlyMap<string, TestHost>) {
    this.#id = id;
    this.#hosts = hosts;
  }

  /** Needs root, iproute2 and nftables. */
  static async create(names: readonly string[]): Promise<TestNetwork> {
    const random = crypto.getRandomValues(new Uint8Array(2));
    const id = `k${random.toHex()}`;
    const subnet = `10.${random.join(".")}`;
    const hosts = names.map((name, i) => ({ name, ip: `${subnet}.${i + 2}`, via: ["nsenter", `--net=/run/netns/${id}-${name}`] }));
    const end = (): void => {
      // Deleting a namespace deletes the switch's end of the link, and so the whole link.
      for (const name of ["switch", ...names]) Bun.spawnSync(["ip", "netns", "delete", `${id}-${name}`], { stderr: "ignore" });
    };
    onCleanUp({ end, endNow: end });
    const commands = [
      `ip netns add ${id}-switch`,
      `ip -n ${id}-switch link add switch type bridge`,
      `ip -n ${id}-switch link set switch up`,
      `ip link add ${id} type veth peer name test netns ${id}-switch`,
      `ip address add ${subnet}.1/24 dev ${id}`,
      `ip link set ${id} up`,
      `ip -n ${id}-switch link set dev test master switch up`,
      ...hosts.flatMap(({ name, ip }) => [
        `ip netns add ${id}-${name}`,
        `ip -n ${id}-${name} link set lo up`,
        `ip -n ${id}-${name} link add eth0 type veth peer name ${name} netns ${id}-switch`,
        `ip -n ${id}-${name} address add ${ip}/24 dev eth0`,
        `ip -n ${id}-${name} link set eth0 up`,
        `ip -n ${id}-switch link set dev ${name} master switch up`,
      ]),
    ];
    await runOk("sh", ["-ec", commands.join("\n")]);
    return new TestNetwork(id, new Map(hosts.map((host) => [host.name, host])));
  }

  host(name: string): TestHost {
    const host = this.#hosts.get(name);
    if (host === undefined) throw new Error(`no host ${name}`);
    return host;
  }

  /** Replaces the current faults. Drops all packets from the first to the second host of each pair, and `lossPercent` of all packets. */
  async disturb(cuts: readonly (readonly [from: string, to: string])[], lossPercent = 0): Promise<void> {
    declareFault();
    const rules = cuts.map(([from, to]) => `ip saddr ${this.host(from).ip} ip daddr ${this.host(to).ip} drop`);
    if (lossPercent > 0) rules.push(`numgen random mod 100 < ${lossPercent} drop`);
    const table = `table bridge faults {}\ndelete table bridge faults\ntable bridge faults {
      chain forward { type filter hook forward priority 0; ${rules.map((rule) => `${rule};`).join(" ")} }
    }`;
    await runOk("ip", ["netns", "exec", `${this.#id}-switch`, "nft", "-f", "-"], { stdin: table });
  }

  /** Limits the host's link, in each direction. */
  async limitRate(name: string, mbitPerSecond: number): Promise<void> {
    const bucket = ["root", "tbf", "rate", `${mbitPerSecond}mbit`, "burst", "256kb", "latency", "50ms"];
    await runOk("tc", ["-n", `${this.#id}-${name}`, "qdisc", "replace", "dev", "eth0", ...bucket]);
    await runOk("tc", ["-n", `${this.#id}-switch`, "qdisc", "replace", "dev", name, ...bucket]);
  }

  async heal(): Promise<void> {
    await this.disturb([]);
  }

  /**
   * Delays packets from and to this host by `ms`, until the returned function is called. A process forwards them, because not every kernel
   * can delay packets.
   */
  async delay(name: string, ms: number): Promise<() => Promise<void>> {
    const inSwitch = `${this.#id}-switch`;
    const directory = tempDirectory("delay-");
    const wire = join(directory, "wire");
    const setUp = [
      `ip -n ${inSwitch} link add slow type bridge`,
      ...["near", "far"].map((tap) => `ip -n ${inSwitch} tuntap add ${tap} mode tap`),
      `ip -n ${inSwitch} link set slow up`,
      `ip -n ${inSwitch} link set dev ${name} master slow`,
      `ip -n ${inSwitch} link set dev near master slow up`,
      `ip -n ${inSwitch} link set dev far master switch up`,
    ];
    await runOk("sh", ["-ec", setUp.join("\n")]);
    const inNamespace = ["nsenter", `--net=/run/netns/${inSwitch}`];
    // They exit when their standard input ends.
    const start = (...command: string[]): Bun.Subprocess =>
      Bun.spawn([...inNamespace, ...command], { env: cleanEnvironment(), stdio: ["pipe", "ignore", "ignore"] });
    const hub = start("vde_switch", "--hub", "--tap", "near", "--sock", wire);
    await until(() => existsSync(join(wire, "ctl")), "the hub's socket");
    const filter = start("wirefilter", "-v", `${wire}:tap://far`, "-d", String(ms));
    const endNow = (): void => {
      for (const child of [filter, hub]) child.kill("SIGKILL");
    };
    onCleanUp({ end: endNow, endNow });
    return async () => {
      endNow();
      await runOk("sh", [
        "-ec",
        [`dev ${name} master switch`, "dev slow down"].map((what) => `ip -n ${inSwitch} link set ${what}`).join("\n"),
      ]);
      for (const link of ["near", "far", "slow"]) await runOk("ip", ["-n", inSwitch, "link", "delete", link]);
    };
  }
}
