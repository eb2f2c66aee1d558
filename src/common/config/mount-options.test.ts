import { expect, test } from "bun:test";
import { ConfigError } from "./config-error.ts";
import { MOUNT_OPTIONS, mountOptionsOfEnvironment, parseMountWords } from "./mount-options.ts";

const texts = (...words: string[]) => parseMountWords(words).given.map(({ name, text }) => `${name}=${text}`);

test("-o words are options of this table; flags need no value", () => {
  expect(texts("cache_mode=bypass,ro,allow_other=false", "uid=5")).toEqual(["cache_mode=bypass", "ro=true", "allow_other=false", "uid=5"]);
});

test("a backslash keeps a comma in a value", () => {
  expect(texts("data_addr=a:1\\,b:2,ro")).toEqual(["data_addr=a:1,b:2", "ro=true"]);
});

test("the generic options of mount(8) and fstab are accepted", () => {
  const words = "defaults,_netdev,nofail,noauto,nouser,x-systemd.automount,x-gvfs-show,relatime,async,comment=hello";
  expect(parseMountWords([words])).toEqual({
    given: [{ name: "ro", text: "false", source: "-o rw" }],
    kernelFlags: [],
    remount: null,
    wantsStrictAtime: false,
  });
  expect(parseMountWords(["nodev,nosuid,noexec,noatime"]).kernelFlags.toSorted()).toEqual(["noatime", "nodev", "noexec", "nosuid"]);
});

test("the later of two conflicting options wins", () => {
  expect(parseMountWords(["nodev,dev,suid,nosuid"]).kernelFlags).toEqual(["dev", "nosuid"]);
  expect(texts("ro,rw").at(-1)).toBe("ro=false");
});

test.each([
  ["rw,allow_other,dev,suid", []],
  ["ro,nodev,suid", ["nodev"]],
  ["rw,nosuid,dev", ["nosuid"]],
  ["allow_other,dev,suid", ["dev", "suid"]],
  ["rw,suid", ["suid"]],
])("dev and suid count unless mount.fuse has appended them: %s", (words, flags) => {
  expect(parseMountWords([words]).kernelFlags).toEqual(flags);
});

test("user implies noexec, nosuid and nodev, unless a later word says otherwise", () => {
  expect(parseMountWords(["user"]).kernelFlags.toSorted()).toEqual(["nodev", "noexec", "nosuid"]);
  expect(parseMountWords(["users,exec"]).kernelFlags.toSorted()).toEqual(["nodev", "nosuid"]);
});

test("a remount passes on the generic options and ignores the rest", () => {
  expect(parseMountWords(["rw,user_id=0,nosuid,remount,cache_l1_max=1G", "ro"]).remount).toEqual(["rw", "nosuid", "ro"]);
});

test("an unknown word is refused by its name, unless mount is sloppy", () => {
  expect(() => parseMountWords(["ro,cache_l3_max=1G"])).toThrow(
    new ConfigError("-o cache_l3_max=1G: unknown mount option; see: kiseki mount --help"),
  );
  expect(() => parseMountWords(["constructor"])).toThrow(ConfigError);
  expect(parseMountWords(["cache_l3_max=1G,ro"], true).given).toHaveLength(1);
});

test("pool_id is an alias of cache_pool_id; messages use the spelling that was given", () => {
  expect(parseMountWords(["pool_id=x"]).given).toEqual([{ name: "cache_pool_id", text: "x", source: "-o pool_id" }]);
});

test("an option without its value is refused with its syntax", () => {
  expect(() => parseMountWords(["cache_dir"])).toThrow("-o cache_dir: expected cache_dir=DIR");
});

test("environment variables of the table are read, empty ones are not", () => {
  expect(mountOptionsOfEnvironment({ KISEKI_CACHE_META_TTL_MS: "7", KISEKI_TENANT: "", KISEKI_OTHER: "x" })).toEqual([
    { name: "meta_ttl_ms", text: "7", source: "KISEKI_CACHE_META_TTL_MS" },
  ]);
});

test("docs/reference/COMMANDS.md lists every option, its variable and its default", async () => {
  const [, section = ""] = (await Bun.file("docs/reference/COMMANDS.md").text()).split("### Mount options");
  for (const option of MOUNT_OPTIONS) {
    const flag = new RegExp(`^\\| \`--${option.name.replaceAll("_", "-")}[ \`]`);
    const row = section.split("\n").find((line) => flag.test(line));
    expect(row, option.name).toBeDefined();
    if ("env" in option) expect(row).toContain(option.env);
    if (!("fallback" in option)) continue;
    // The page has root's defaults.
    const fallback = String(option.fallback).replace(`kiseki-cache-${process.geteuid()}`, "kiseki-cache");
    expect(row?.replaceAll("`", "")).toContain(`default: ${fallback}`);
  }
});

test.each([
  ["relatime", false],
  ["noatime,strictatime", true],
  ["strictatime,noatime", false],
  ["defaults,atime", false],
])("of the words %s, the mount warns of strictatime: %p", (words, wantsStrictAtime) => {
  expect(parseMountWords([words])).toMatchObject({ wantsStrictAtime });
});
