import { expect, test } from "bun:test";
import { homedir } from "node:os";
import { ConfigError } from "./config-error.ts";
import { GivenOptions, resolveMountConfig } from "./mount-config.ts";
import { type GivenOption, longOption, MOUNT_OPTIONS, type MountOptionName } from "./mount-options.ts";

type Texts = Partial<Record<MountOptionName, string>>;

function options(texts: Texts, source: (name: string) => string = longOption): GivenOption[] {
  return Object.entries(texts).map(([name, text]) => ({ name: name as MountOptionName, text, source: source(name) }));
}

const NEEDED: Texts = { data_addr: "node:9100", tenant: "acme" };
const resolved = (...layers: Texts[]) =>
  resolveMountConfig(
    "/mnt",
    [...layers, NEEDED].map((texts) => options(texts)),
    [],
  );

test("defaults", () => {
  expect(resolved()).toMatchObject({
    mountpoint: "/mnt",
    dataAddresses: [{ host: "node", port: 9100 }],
    tenant: "acme",
    namespaces: ["default"],
    credentialsPath: null,
    credentialsCommand: null,
    cacheMode: null,
    cacheDir: process.geteuid?.() === 0 ? "/tmp/kiseki-cache" : `/tmp/kiseki-cache-${process.geteuid?.()}`,
    cacheL1MaxBytes: 256 * 2 ** 20,
    hasDefaultCacheDir: true,
    hasDefaultL1: true,
    transferWorkers: null,
    cacheL2MaxBytes: null,
    cachePoolId: null,
    workload: null,
    metricsAddress: null,
    httpAddress: null,
    httpTokenPath: null,
    httpCertificatePath: null,
    metaTtlMs: null,
    attrTimeoutMs: null,
    entryTimeoutMs: null,
    connectTimeoutMs: 60_000,
    uid: null,
    gid: null,
    readOnly: false,
    allowOther: false,
    acls: false,
    nonEmpty: false,
    writebackCache: false,
    passthrough: true,
    logLevel: "info",
  });
});

test("the stronger layer wins: option, then environment, then default", () => {
  expect(resolved({ cache_mode: "pinned" }, { cache_mode: "bypass" }).cacheMode).toBe("pinned");
  expect(resolved({}, { cache_mode: "bypass" }).cacheMode).toBe("bypass");
});

test("times: milliseconds for meta_ttl_ms, seconds for the kernel's", () => {
  expect(resolved({ meta_ttl_ms: "100", entry_timeout: "0.5" })).toMatchObject({
    metaTtlMs: 100,
    attrTimeoutMs: null,
    entryTimeoutMs: 500,
  });
});

test("durations, sizes, enumerations, booleans, accounts and home directories have the common syntax", () => {
  const config = resolved({
    meta_ttl_ms: "5s",
    attr_timeout: "00:30:00",
    trash_days: "2w",
    cache_l2_max: "100Gi",
    cache_mode: "ORGANIC",
    transport: "TCP",
    ro: "Yes",
    consistency: "cto",
    wsync: "off",
    uid: "nobody",
    gid: "root",
    credentials: "~/a.json",
    cache_dir: "~root/cache",
  });
  expect(config).toMatchObject({
    metaTtlMs: 5_000,
    attrTimeoutMs: 1_800_000,
    trashDays: 14,
    cacheL2MaxBytes: 100 * 2 ** 30,
    cacheMode: "organic",
    transport: "tcp",
    readOnly: true,
    buffersChanges: true,
    uid: 65_534,
    gid: 0,
    credentialsPath: `${homedir()}/a.json`,
    cacheDir: "/root/cache",
  });
  expect(config.given).toContainEqual({ name: "credentials", text: `${homedir()}/a.json`, source: "--credentials" });
});

test("hard and soft: the last one counts, and a stronger layer beats a weaker one", () => {
  const soft = (timeoutMs: number) => ({ kind: "soft", timeoutMs }) as const;
  expect(resolved().waitMode).toEqual({ kind: "default" });
  expect(resolved({ soft: "true" }).waitMode).toEqual(soft(30_000));
  expect(resolved({ hard: "true", soft: "true", timeo: "2m" }).waitMode).toEqual(soft(120_000));
  expect(resolved({ soft: "true", timeo: "5", hard: "true" }).waitMode).toEqual({ kind: "hard" });
  expect(resolved({ hard: "true" }, { soft: "true", timeo: "5" }).waitMode).toEqual({ kind: "hard" });
  expect(resolved({ timeo: "7" }, { soft: "true" }, { hard: "true" }).waitMode).toEqual(soft(7_000));
  expect(() => resolved({ timeo: "5" })).toThrow("--timeo: only a soft mount has a timeout; add -o soft, or remove timeo");
  expect(() => resolved({ soft: "true", timeo: "0" })).toThrow("--timeo: expected a time from 1 second to 1 day");
});

test("a workload's name, and where statistics are served", () => {
  expect(resolved({ workload: "Train-7", metrics: "[::1]:9400" })).toMatchObject({
    workload: "Train-7",
    metricsAddress: { host: "::1", port: 9400 },
  });
});

test("namespaces and addresses given several times in one layer add up", () => {
  const twice = [...options({ namespace: "a", data_addr: "n1:1" }), ...options({ namespace: "b", data_addr: "n2:2" })];
  const config = resolveMountConfig("/mnt", [twice, options({ ...NEEDED, namespace: "env" })], []);
  expect(config.namespaces).toEqual(["a", "b"]);
  expect(config.dataAddresses.map(({ host }) => host)).toEqual(["n1", "n2"]);
  expect(resolved({ namespace: "all" }).namespaces).toBe("all");
});

test("every example in an option's error is valid for that option", () => {
  const errorOf = (name: MountOptionName, text: string): string => {
    try {
      new GivenOptions([options({ [name]: text })]).require(name);
      return "";
    } catch (error) {
      return (error as ConfigError).message;
    }
  };
  const examples = MOUNT_OPTIONS.flatMap(({ name }) => {
    const listed = /such as (.+?)(?: for .*)?, got/.exec(errorOf(name, "../?"))?.[1];
    return listed?.split(/,? or |, /).map((text) => ({ name, text })) ?? [];
  });
  expect(examples).toContainEqual({ name: "max_readahead", text: "128K" });
  expect(examples.length).toBeGreaterThan(25);
  expect(examples.map(({ name, text }) => errorOf(name, text)).filter((error) => error !== "")).toEqual([]);
});

test.each([
  [{ cache_mode: "foo" }, '--cache-mode: expected pinned, organic or bypass, got "foo"'],
  [{ transfer_workers: "0" }, '--transfer-workers: expected a number of threads from 1 to 32, got "0"'],
  [{ transfer_workers: "33" }, '--transfer-workers: expected a number of threads from 1 to 32, got "33"'],
  [{ transfer_workers: "2.5" }, '--transfer-workers: expected a number of threads from 1 to 32, got "2.5"'],
  [{ cache_l1_max: "1M" }, '--cache-l1-max: expected a size from 16M to 1T, such as 256M or 50G, got "1M"'],
  [{ cache_l2_max: "lots" }, '--cache-l2-max: expected a size from 0 to 1P, such as 256M or 50G, got "lots"'],
  [{ meta_ttl_ms: "2h" }, '--meta-ttl-ms: expected milliseconds from 0 to 3600000, or a time such as 5s, got "2h"'],
  [{ trash_days: "12h" }, '--trash-days: expected days from 0 to 3650, or a time such as 2w, got "12h"'],
  [{ gid: "no-such-group" }, "--gid: expected a group number from 0 to 4294967294, or the name of a group of this machine"],
  [{ uid: "-1" }, '--uid: expected a user number from 0 to 4294967294, or the name of a user of this machine, got "-1"'],
  [{ ro: "maybe" }, '--ro: expected true or false, got "maybe"'],
  [{ default_permissions: "false" }, "--default-permissions: expected true: the kernel always checks permissions"],
  [{ cache_dir: "cache" }, '--cache-dir: expected an absolute path, got "cache"'],
  [{ log_level: "loud" }, '--log-level: expected trace, debug, info, warn, error or fatal, got "loud"'],
  [{ tenant: "../x" }, '--tenant: expected a tenant\'s name: a to z, 0 to 9, and . _ - inside, got "../x"'],
  [{ namespace: "a,all" }, "--namespace: expected distinct namespace names"],
  [{ namespace: "a,a" }, "--namespace: expected distinct namespace names"],
  [{ data_addr: "node:port" }, "--data-addr: expected HOST:PORT[,HOST:PORT...]"],
  [{ workload: "a/b" }, '--workload: expected a name: letters, digits, and . _ - inside, got "a/b"'],
  [{ metrics: "127.0.0.1" }, "--metrics: expected HOST:PORT"],
  [{ http: "somewhere" }, "--http: expected [HOST:]PORT"],
  [{ metrics: "::1" }, "--metrics: expected HOST:PORT"],
  [{ metrics: "a:1,b:2" }, "--metrics: expected HOST:PORT"],
  [{ cache_pool_id: "x" }, "--cache-pool-id: expected 32 hexadecimal digits"],
] satisfies [Texts, string][])("%o is refused with the option, the value and the allowed values", (texts, message) => {
  expect(() => resolved(texts)).toThrow(ConfigError);
  expect(() => resolved(texts)).toThrow(message);
});

test("the message names where the value was set", () => {
  const env = options({ cache_mode: "foo" }, () => "KISEKI_CACHE_MODE");
  expect(() => resolveMountConfig("/mnt", [env, options(NEEDED)], [])).toThrow(/^KISEKI_CACHE_MODE: /);
});

test("a cache directory inside the mount is refused, a sibling of the mountpoint is not", () => {
  expect(() => resolved({ cache_dir: "/mnt/cache" })).toThrow("is inside the mountpoint");
  expect(() => resolved({ cache_dir: "/srv/../mnt" })).toThrow("is inside the mountpoint");
  expect(resolved({ cache_dir: "/mnt2/cache/" }).cacheDir).toBe("/mnt2/cache");
});

test("without a node or a tenant the message says how to name one", () => {
  expect(() => resolveMountConfig("/mnt", [options({ tenant: "acme" })], [])).toThrow("KISEKI_DATA_ADDR");
  expect(() => resolveMountConfig("/mnt", [options({ data_addr: "n" })], [])).toThrow("KISEKI_TENANT");
  expect(resolveMountConfig("/mnt", [options({ data_addr: "n", credentials: "/c.json" })], []).tenant).toBeNull();
});

test("the settings survive JSON, in which they reach the background process", () => {
  const config = resolved({ namespace: "a,b", uid: "7" });
  expect(JSON.parse(JSON.stringify(config))).toEqual(config);
});
