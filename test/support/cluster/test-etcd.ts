// @needs etcd, etcdctl
/** An etcd of one or three members, with the shortest timeouts that one machine allows. Clients need a certificate. */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueNode, makeCa } from "#common/pki/certificates.ts";
import { freePorts } from "../free-port.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";
import { runOk } from "../run.ts";
import { declareFault } from "../warnings/warnings.ts";
import type { TestHost } from "./test-network.ts";

const MEMBERS = ["x", "y", "z"] as const;

export interface TestEtcdOptions {
  /** Default: one on each of `hosts`, or else 1. A test needs three only if it treats them differently. */
  members?: 1 | 3;
  /** Whether etcd fsyncs its writes. That is slow, and matters only for a power loss. Default: false. */
  syncs?: boolean;
  /** The hosts of the members. Default: all on this host. */
  hosts?: readonly TestHost[];
  /** The data directory. */
  directory?: string;
  /** The lifetime of its certificate. Default: 10. */
  certificateDays?: number;
  /** The round trip between a client and a member on this host. Default: ETCD_ROUND_TRIP_MS. */
  roundTripMs?: number;
}

const ETCD_ROUND_TRIP_MS = Number(process.env.KISEKI_TEST_ETCD_MS ?? 0);

const THIS_HOST: TestHost = { name: "this", ip: "127.0.0.1", via: [] };

export class TestEtcd {
  readonly #directory = tempDirectory("etcd-");
  readonly #ports: number[];
  readonly #options: TestEtcdOptions;
  readonly #processes = new Map<string, Bun.Subprocess>();
  /** The URLs of the relays in front of the members, if they have any. */
  #relayUrls: string[] | null = null;

  private constructor(ports: number[], options: TestEtcdOptions) {
    this.#ports = ports;
    this.#options = options;
  }

  static async start(options: TestEtcdOptions = {}): Promise<TestEtcd> {
    const etcd = new TestEtcd(await freePorts(2 * (options.members ?? options.hosts?.length ?? 1)), options);
    const endNow = (): void => {
      for (const child of etcd.#processes.values()) child.kill("SIGKILL");
    };
    onCleanUp({ end: endNow, endNow });
    const ca = await makeCa("etcd");
    const addresses = ["127.0.0.1", ...(options.hosts ?? []).map(({ ip }) => ip)];
    const { cert, key } = await issueNode(ca, "etcd", "member", addresses, options.certificateDays ?? 10);
    for (const [name, pem] of Object.entries({ ca: ca.cert, cert, key })) writeFileSync(etcd.#pem(name), pem, { mode: 0o600 });
    const { roundTripMs = ETCD_ROUND_TRIP_MS } = options;
    if (roundTripMs > 0) etcd.#relayUrls = await Promise.all(etcd.urls.map((url) => etcd.#startRelay(url, roundTripMs)));
    for (const url of etcd.urls) etcd.startMember(url);
    return etcd;
  }

  /** Returns the relay's URL. */
  async #startRelay(url: string, roundTripMs: number): Promise<string> {
    const command = [process.execPath, join(import.meta.dir, "relay-main.ts"), new URL(url).host, String(roundTripMs)];
    const relay = Bun.spawn(command, { stdio: ["ignore", "pipe", "inherit"] });
    this.#processes.set(`relay to ${url}`, relay);
    const { value } = await relay.stdout.getReader().read();
    return `https://${Buffer.from(value ?? [])
      .toString()
      .trim()}`;
  }

  #pem(name: string): string {
    return join(this.#directory, `${name}.pem`);
  }

  /** The options of `kiseki cluster init` for this etcd. */
  get options(): string[] {
    return ["--etcd", this.urls.join(), "--etcd-ca", this.#pem("ca"), "--etcd-cert", this.#pem("cert"), "--etcd-key", this.#pem("key")];
  }

  /** The names of all keys, one on each line. */
  keys(): Promise<string> {
    return this.#getAll("--keys-only");
  }

  /** The size of all keys and their current values. */
  async contentBytes(): Promise<number> {
    const { kvs } = JSON.parse(await this.#getAll("--write-out=json")) as { kvs: { key: string; value?: string }[] };
    return kvs.reduce((sum, { key, value = "" }) => sum + atob(key).length + atob(value).length, 0);
  }

  #getAll(option: string): Promise<string> {
    const tls = ["--cacert", this.#pem("ca"), "--cert", this.#pem("cert"), "--key", this.#pem("key")];
    return runOk("etcdctl", ["--endpoints", this.urls.join(), ...tls, "get", "", "--prefix", option], { env: { ETCDCTL_API: "3" } });
  }

  #host(index: number): TestHost {
    return this.#options.hosts?.[index] ?? THIS_HOST;
  }

  get #members(): string[] {
    return MEMBERS.slice(0, this.#ports.length / 2);
  }

  get urls(): string[] {
    return this.#relayUrls ?? this.directUrls;
  }

  /** These bypass the relays. */
  get directUrls(): string[] {
    return this.#members.map((_, i) => `https://${this.#host(i).ip}:${this.#ports[2 * i]}`);
  }

  /** Starts a member, or restarts a killed one with its data. */
  startMember(url: string): void {
    const index = this.urls.indexOf(url);
    const peer = (i: number): string => `http://${this.#host(i).ip}:${this.#ports[2 * i + 1]}`;
    const options = {
      name: MEMBERS[index],
      "data-dir": join(this.#options.directory ?? this.#directory, `etcd-${index}`),
      "listen-client-urls": this.directUrls[index],
      "advertise-client-urls": url,
      "listen-peer-urls": peer(index),
      "initial-advertise-peer-urls": peer(index),
      "initial-cluster": this.#members.map((name, i) => `${name}=${peer(i)}`).join(","),
      "cert-file": this.#pem("cert"),
      "key-file": this.#pem("key"),
      "trusted-ca-file": this.#pem("ca"),
      "client-cert-auth": true,
      "heartbeat-interval": 50,
      "election-timeout": 500,
      "snapshot-count": 1000,
      "log-level": "error",
    };
    const args = Object.entries(options).map(([name, value]) => `--${name}=${value}`);
    if (this.#options.syncs !== true) args.push("--unsafe-no-fsync");
    this.#processes.set(url, Bun.spawn([...this.#host(index).via, "etcd", ...args], { stdio: ["ignore", "ignore", "ignore"] }));
  }

  pid(url: string): number {
    const child = this.#processes.get(url);
    if (child === undefined) throw new Error(`no member at ${url}`);
    return child.pid;
  }

  async kill(url: string): Promise<void> {
    declareFault();
    const child = this.#processes.get(url);
    child?.kill("SIGKILL");
    await child?.exited;
  }
}
