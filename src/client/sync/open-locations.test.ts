import { afterAll, beforeAll, expect, test } from "bun:test";
import { TestNode } from "#node/testing/node.ts";
import { parseLocation } from "./location.ts";
import { TestTenant } from "./testing/tenant.ts";

let node: TestNode;
let tenant: TestTenant;
beforeAll(async () => {
  node = await TestNode.start();
  tenant = await TestTenant.create(node, ["other"]);
  await using namespaces = await tenant.open("kiseki://default");
  const directory = await namespaces.createDirectory(parseLocation("kiseki://default/a/b"));
  using file = await directory.createFile("file");
  await file.write(0, Buffer.from("before"));
  await directory.symlink("link", "..");
  await directory.tree.sync();
  await tenant.snapshot("default", "v1");
  await file.write(0, Buffer.from("after!"));
});
afterAll(() => node.stop());

test("one client shows a namespace, its snapshot and another namespace", async () => {
  await using namespaces = await tenant.open("kiseki://default", "kiseki://default@v1", "kiseki://other");
  const contentOf = async (text: string) => {
    using file = await (await namespaces.directory(parseLocation(text))).openFile("file");
    const buffer = Buffer.alloc(100);
    return buffer.toString("latin1", 0, await file.read(0, buffer));
  };
  expect(await contentOf("kiseki://default/a/b")).toBe("after!");
  expect(await contentOf("kiseki://default@v1/a/b")).toBe("before");
  expect(await namespaces.find(parseLocation("kiseki://other/a/b"))).toBeNull();
});

test("a path that leads nowhere is refused with the part that is wrong", async () => {
  await using namespaces = await tenant.open("kiseki://default");
  const directory = (text: string) => namespaces.directory(parseLocation(text));
  const create = (text: string) => namespaces.createDirectory(parseLocation(text));
  await expect(directory("kiseki://default/a/c/d")).rejects.toThrow("kiseki://default/a/c/d: no such file or directory");
  await expect(directory("kiseki://default/a/b/link/b")).rejects.toThrow("kiseki://default/a/b/link: is a symbolic link");
  await expect(directory("kiseki://default@v2/a")).rejects.toThrow("no snapshot v2");
  await expect(create("kiseki://default/a/b/file/c")).rejects.toThrow("kiseki://default/a/b/file: not a directory");
  await expect(create("kiseki://default@v1/a")).rejects.toThrow("a snapshot is read-only");
  await expect(create("kiseki://default/.kiseki/a")).rejects.toThrow(".kiseki is reserved");
  await expect(tenant.open("kiseki://missing")).rejects.toThrow("no namespace missing");
});
