/** The image, the chart and the driver on a real cluster. The cases share that cluster, and build on each other in this order. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { cleanUp } from "../support/resources.ts";
import { datasetCases } from "./cases/datasets.ts";
import { drainCases } from "./cases/drain.ts";
import { grantCases } from "./cases/grants.ts";
import { installCases } from "./cases/install.ts";
import { kubeletDirectoryCases } from "./cases/kubelet-directory.ts";
import { reinstallCases } from "./cases/reinstall.ts";
import { survivalCases } from "./cases/survival.ts";
import { teamCases } from "./cases/teams.ts";
import { upgradeCases } from "./cases/upgrade.ts";
import { volumeCases } from "./cases/volumes.ts";
import { sectionsNotRun } from "./page.ts";
import { CASE_TIMEOUT_MS, startCluster } from "./site.ts";

/** Those that the kubelet, kube-proxy and CNI plugins set on a machine of their own. */
const SYSCTLS = ["vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops", "kernel/keys/root_maxkeys", "net/ipv4/ip_forward"];
const sysctls = (): string[] => SYSCTLS.map((name) => readFileSync(`/proc/sys/${name}`, "utf8"));
const sysctlsBefore = sysctls();

beforeAll(startCluster, CASE_TIMEOUT_MS);
afterAll(cleanUp, CASE_TIMEOUT_MS);

describe("upgrade", upgradeCases);
describe("install", installCases);
describe("volumes", volumeCases);
describe("datasets", datasetCases);
describe("teams", teamCases);
describe("drain", drainCases);
describe("kubelet directory", kubeletDirectoryCases);
describe("grants", grantCases);
describe("survival", survivalCases);
describe("reinstall", reinstallCases);

describe("at the end", () => {
  test("every command of the manual's page has run, in its order", () => expect(sectionsNotRun()).toEqual([]));
  test("this machine's sysctls are unchanged", () => expect(sysctls()).toEqual(sysctlsBefore));
});
