import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { issuerOfCertificate } from "#common/pki/issuer-identity.ts";
import { ApiError } from "../kubernetes/api.ts";
import { ensureCredentials, type FirstStart } from "./first-start.ts";

const scratch = mkdtempSync(join(tmpdir(), "kiseki-first-start-"));
afterAll(() => rmSync(scratch, { recursive: true }));

/** An API server with space for one Secret. A creation can fail before or after it has taken effect. */
class Secrets {
  readonly namespace = "kiseki";
  stored: string | undefined;
  fails: "before" | "after" | null = null;

  async create<T>(path: string, secret: object): Promise<T> {
    if (this.stored !== undefined) throw new ApiError(409, "already exists");
    if (path.endsWith("?dryRun=All")) return secret as T;
    if (this.fails !== "before") this.stored = (secret as { stringData: Record<string, string> }).stringData["issuer.json"];
    if (this.fails !== null) throw new ApiError(0, "no response");
    return secret as T;
  }
}

const newNode = (): FirstStart => ({
  pki: join(mkdtempSync(join(scratch, "node-")), "pki"),
  hasServed: false,
  tenant: "acme",
  secret: "s",
});

test("the first start stores an issuer file whose key is on no disk, and later starts keep it", async () => {
  const [api, node] = [new Secrets(), newNode()];
  expect(await ensureCredentials(api, node)).toBe("created");
  const first = api.stored ?? "";
  const { cert, kek } = JSON.parse(first);
  expect(issuerOfCertificate(cert)).toMatchObject({ tenant: "acme", label: "kubernetes" });
  expect(kek).toBeString();
  for (const path of new Bun.Glob("**").scanSync({ cwd: node.pki, absolute: true })) expect(readFileSync(path, "utf8")).not.toContain(kek);
  expect(await ensureCredentials(api, { ...node, hasServed: true })).toBe("exists");
  expect(api.stored).toBe(first);
});

test.each([
  ["before", "created"],
  ["after", "exists"],
] as const)("a start that failed %s the Secret was stored can be repeated", async (fails, state) => {
  const [api, node] = [new Secrets(), newNode()];
  api.fails = fails;
  await expect(ensureCredentials(api, node)).rejects.toThrow("no response");
  api.fails = null;
  expect(await ensureCredentials(api, node)).toBe(state);
  expect(JSON.parse(api.stored ?? "").ca).toBe(readFileSync(join(node.pki, "ca.crt"), "utf8"));
});

test("a tenant that may have data gets no new key when its Secret is gone", async () => {
  const [api, node] = [new Secrets(), newNode()];
  await ensureCredentials(api, node);
  api.stored = undefined;
  expect(await ensureCredentials(api, { ...node, hasServed: true })).toBe("missing");
  expect(api.stored).toBeUndefined();
});

test("an empty disk is refused while the Secret of an earlier one exists", async () => {
  const [api, empty] = [new Secrets(), newNode()];
  await ensureCredentials(api, newNode());
  await expect(ensureCredentials(api, empty)).rejects.toThrow("give the node its earlier disk and tenant");
  expect(existsSync(empty.pki)).toBe(false);
});
