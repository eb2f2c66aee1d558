import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { homedir, tmpdir } from "node:os";
import { join } from "node:path";
import { ConfigError } from "./config-error.ts";
import { readConfigFile, withFileBelow } from "./config-file.ts";
import { GivenOptions, resolveMountConfig } from "./mount-config.ts";
import { type GivenOption, parseMountWords } from "./mount-options.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-config-"));
const path = join(directory, "config.toml");
afterAll(() => rmSync(directory, { recursive: true }));

function read(content: string | Buffer): GivenOption[] {
  writeFileSync(path, content);
  return readConfigFile(path);
}

const SAMPLE = `# site defaults
data_addr = [
  "n1:9100",
  "n2",
]
tenant = "acme"
cache-l2-max = "100Gi"
meta_ttl_ms = 250
attr_timeout = 00:30:00
allow_other = true
credentials = "keys/acme.json"
passphrase_file = "~/secret"
cache_dir = "/nvme/$USER/kiseki-\${UID}"
`;
const windows = `\uFEFF${SAMPLE.replaceAll("\n", "\r\n")}`;

test.each([
  ["UTF-8", Buffer.from(SAMPLE)],
  ["UTF-8 with a byte order mark and CRLF", Buffer.from(windows)],
  ["UTF-16", Buffer.from(windows, "utf16le")],
])("a file in %s gives a mount its options", (_, bytes) => {
  expect(resolveMountConfig("/mnt", [read(bytes)], [])).toMatchObject({
    dataAddresses: [
      { host: "n1", port: 9100 },
      { host: "n2", port: 9100 },
    ],
    tenant: "acme",
    cacheL2MaxBytes: 100 * 2 ** 30,
    metaTtlMs: 250,
    attrTimeoutMs: 1_800_000,
    allowOther: true,
    cacheDir: `/nvme/${Bun.spawnSync(["id", "-un"]).stdout.toString().trim()}/kiseki-${process.geteuid?.()}`,
    credentialsPath: join(directory, "keys/acme.json"),
    passphrase: { file: join(homedir(), "secret") },
  });
});

test("a missing file and /dev/null set nothing", () => {
  expect([readConfigFile(join(directory, "none")), readConfigFile("/dev/null")]).toEqual([[], []]);
});

test.each([
  ['data_adr = "n1"', "data_adr: unknown key"],
  ['[mount]\ntenant = "acme"', "mount: unknown key"],
  ['cache_mode = "fast"', 'cache_mode: expected pinned, organic or bypass, got "fast"'],
  ['tenant = ["a", "b"]', "tenant: expected a single value"],
  ["credentials = { a = 1 }", "credentials: expected a single value"],
  ['cache_dir = "/$SCRATCH/kiseki"', "cache_dir: $SCRATCH is not expanded"],
  ['pid_file = "/run/a"', "pid_file: differs for each mount"],
  ['data_addr = "a"\ndata-addr = "b"', "data-addr: given twice"],
  ['data_addr = [\n"a",\n]\ncache_l2_max = 100G\nro = true', "line 4: cache_l2_max: put the value in quotes"],
  ["ro = true\n\nro = false", "line 3: Cannot redefine key 'ro'"],
  ["#".repeat(70_000), "expected a regular file of at most 64 KiB"],
])("bad file %#: the error names the file and the key or line", (content, message) => {
  expect(() => read(content)).toThrow(ConfigError);
  expect(() => read(content)).toThrow(`${path}: ${message}`);
});

test.each([
  ["ro", ["acme", "/acme.json", "/secret"]],
  ["tenant=acme", ["acme", "/acme.json", "/secret"]],
  ["tenant=beta", ["beta", null, null]],
  ["credentials=/beta.json", [null, "/beta.json", "/secret"]],
])("with -o %s a file's tenant and credentials are not mixed with another tenant's", (words, expected) => {
  const file = read('tenant = "acme"\ncredentials = "/acme.json"\npassphrase_file = "/secret"');
  const given = new GivenOptions(withFileBelow([parseMountWords([words]).given], file));
  expect([given.read("tenant"), given.read("credentials"), given.read("passphrase_file")]).toEqual(expected);
});
