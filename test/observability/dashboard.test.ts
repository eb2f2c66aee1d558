/** The dashboards of a mount and a node, in a browser. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { BrowserPage } from "../support/monitoring/browser.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

const WIDE = { width: 1180, height: 1260 };
const NARROW = { width: 400, height: 900 };
const PHONE = { width: 390, height: 900 };
const SECRET_NAME = "name-that-nobody-may-see";

let node: TestNode;
let mount: TestMount;
let nodePort = 0;
let mountPort = 0;
beforeAll(async () => {
  [nodePort, mountPort] = [await freePort(), await freePort()];
  node = await TestNode.start({ args: ["--http", String(nodePort)] });
  mount = await TestMount.mount(node, { args: ["-o", `http=${mountPort},cache_l1_max=64M`] });
});
afterAll(cleanUp);

async function work(): Promise<void> {
  const file = join(mount.path, SECRET_NAME, "file");
  await runOk("mkdir", ["-p", join(mount.path, SECRET_NAME)]);
  await runOk("dd", ["if=/dev/urandom", `of=${file}`, "bs=1M", "count=4", "conv=fsync"]);
  // Drops the file from the page cache (dd(1)).
  await runOk("dd", [`if=${file}`, "iflag=nocache", "count=0"]);
  await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M"]);
}

/** The layout fits a phone: the page is never wider than the window. */
const FITS = "document.documentElement.scrollWidth <= innerWidth";
const LINES = "document.querySelectorAll('.uplot canvas').length";
/** The first chart's legend shows a rate. A rate needs two samples, so right after loading one of them is from the server's history. */
const HAS_RATE = "/written:?\\s*[\\d.]+ \\S+\\/s/.test(document.querySelector('.u-legend').textContent)";
/** Collects the labels of the time axes in `drawings`, one list for each time that a chart is drawn. */
const RECORD_TIME_LABELS = `{
  window.drawings = [[]];
  const canvas = CanvasRenderingContext2D.prototype;
  const { clearRect, fillText } = canvas;
  canvas.clearRect = function (...args) { drawings.push([]); clearRect.apply(this, args); };
  canvas.fillText = function (text, ...args) { if (text.includes(":")) drawings.at(-1).push(text); fillText.call(this, text, ...args); };
}`;

test("a mount's dashboard draws its charts, names no file, fits a phone, and can be used by keyboard", async () => {
  await work();
  expect((await kiseki(["stage", "--dataset", `/${SECRET_NAME}`, "--cache-dir", mount.cacheDir])).status).toBe(0);
  const page = await BrowserPage.open(`http://127.0.0.1:${mountPort}/`, WIDE);
  await page.until(`${LINES} === 4`);
  expect(await page.value(HAS_RATE)).toBe(true);
  await page.value(RECORD_TIME_LABELS);
  expect(await page.value("document.getElementById('health').textContent")).toBe("All is well.");
  await work();
  const text = String(await page.value("document.body.innerText"));
  expect(text).toContain(mount.path);
  expect(text).toMatch(/complete\s+1\s+[\d.]+ MiB/);
  expect(text).not.toContain(SECRET_NAME);
  expect(text).toMatch(/\nchange\s+[1-9]/);
  expect(text).not.toMatch(/commit|keyList/);
  await page.until("drawings.filter((labels) => labels.length > 1).length >= 8");
  expect(await page.value("drawings.filter((labels) => new Set(labels).size < labels.length)")).toEqual([]);

  await page.resize(NARROW);
  await page.until(FITS);
  await page.until("document.querySelector('.uplot').offsetWidth < 400");

  // Skip link, theme, first chart.
  for (let i = 0; i < 3; i++) await page.press("Tab");
  expect(await page.value("document.activeElement.getAttribute('aria-label')")).toBe("Throughput: chart");
  await page.press("ArrowLeft");
  await page.until("/Time:?\\s*\\d\\d:\\d\\d:\\d\\d/.test(document.querySelector('.u-legend').textContent)");
  await page.press("Escape");
  await page.until("/Time:?\\s*now/.test(document.querySelector('.u-legend').textContent)");
  expect(page.complaints).toEqual([]);
});

test("a node's dashboard lists tenants, namespaces and clients, follows the system's dark mode, and reports an unreachable node", async () => {
  const admin = [...(await mountArguments(node)), "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["namespace", "create", "climate", "--mode", "2770", "--bytes", "10T", "--inodes", "20", ...admin]);
  await runOk(KISEKI, ["namespace", "create", "genomics", "--bytes", "50T", "--inodes", "5M", ...admin]);
  const climate = await TestMount.mount(node, { namespace: "climate" });
  await runOk("bash", ["-ec", "for i in {1..18}; do seq $i 50000 > $i; done"], { cwd: climate.path });
  await climate.unmount();
  const page = await BrowserPage.open(`http://localhost:${nodePort}/`, WIDE);
  await page.prefer("dark");
  await page.until(`${LINES} === 4`);
  expect(await page.value(HAS_RATE)).toBe(true);
  await page.until("document.documentElement.dataset.theme === 'dark'");
  expect(await page.value("[...document.querySelectorAll('#tables h2')].map((title) => title.textContent).join()")).toBe(
    "Tenants,Namespaces,Clients",
  );
  expect(await page.value("document.querySelector('#tables td').textContent")).toBe("t");
  expect(await page.value("document.querySelector('#tables .bad').parentElement.innerText")).toMatch(/^t\s+climate\s+95 %, nearly full\s/);
  expect(await page.value("warnings.textContent")).toContain("the quota is nearly full: t/climate");
  expect(page.complaints).toEqual([]);
  await page.value("document.getElementById('theme').click()");
  await page.until("document.documentElement.dataset.theme === 'light'");
  await mount.unmount();
  await node.stop();
  await page.until("document.getElementById('health').textContent.startsWith('No response')");
});

test("both banners tell of a quota that refuses writes, a node's also of its backups, and a client's row fits a phone", async () => {
  const [nodePort, mountPort] = [await freePort(), await freePort()];
  const own = await TestNode.start({ args: ["--http", String(nodePort)] });
  const connection = [...(await mountArguments(own)), "--ca", join(own.dataDir, "pki")];
  const admin = (...args: string[]) => runOk(KISEKI, [...args, ...connection]);
  await admin("namespace", "create", "climate", "--bytes", "20M");
  const label = "alice:job-17-with-a-rather-long-name";
  const grant = join(tempDirectory(), "grant.json");
  await admin("tenant", "grant", "t", "--namespace", "climate:rw", "--expires", "1h", "--label", label, "--out", grant);
  const job = { addr: own.addr, credentials: async () => grant };
  const { path } = await TestMount.mount(job, { namespace: "climate", args: ["-o", `http=${mountPort}`] });
  const ofNode = await BrowserPage.open(`http://127.0.0.1:${nodePort}/`, PHONE);
  const ofMount = await BrowserPage.open(`http://127.0.0.1:${mountPort}/`, PHONE);
  const untilBanner = (page: BrowserPage, state: string, text: string) =>
    page.until(`window.banner?.dataset.state === "${state}" && banner.innerText.includes(${JSON.stringify(text)})`);

  await untilBanner(ofNode, "warning", "there is no full backup");
  writeFileSync(join(own.dataDir, "last-backup"), new Date(Date.now() - 3.5 * 86_400_000).toISOString());
  await untilBanner(ofNode, "warning", "the full backup is overdue");
  await untilBanner(ofNode, "warning", "The last good full backup began 3 d ago.");
  await runOk(KISEKI, ["backup", "--data-dir", own.dataDir, "--to", tempDirectory("backup-")]);
  for (const page of [ofNode, ofMount]) await untilBanner(page, "good", "All is well.");

  await runOk("dd", ["if=/dev/urandom", `of=${path}/most`, "bs=1M", "count=16", "conv=fsync"]);
  expect((await run("dd", ["if=/dev/urandom", `of=${path}/rest`, "bs=64K", "count=128"])).stderr).toContain("Disk quota exceeded");
  await runOk(KISEKI, ["flush", path]);
  await untilBanner(ofNode, "bad", "writes are refused, because the quota is full: t/climate");
  await untilBanner(ofMount, "bad", "writes are refused, because the quota or the storage is full: climate");
  const cells = "[...document.querySelectorAll('[aria-label=Clients] td')]";
  const row = await ofNode.value(`Object.fromEntries(${cells}.map((cell) => [cell.dataset.name, cell.textContent]))`);
  expect(row).toMatchObject({ label, namespaces: "climate", "written/s": expect.any(String) });
  expect(await ofNode.value(`${cells}.every((cell) => cell.getBoundingClientRect().right <= innerWidth)`)).toBe(true);
  expect(await ofNode.value("document.querySelector('#charts section:last-child').innerText")).toContain("this node's disk");

  const host = "<img src=x>";
  await (await connect(own.addr, identityIn(await own.credentials("t")))).call("introduce", { kind: "mount", host, namespaces: [] });
  await ofNode.until(`${cells}.some((cell) => cell.textContent === "${host}") && document.images.length === 0`);

  await admin("tenant", "limit", "t", "--namespace", "climate", "--bytes", "1G");
  await untilBanner(ofNode, "warning", "writes were refused for lack of space in the last 10 minutes: t/climate");
  await untilBanner(ofMount, "warning", "writes were refused for a quota in the last 10 minutes");
  await admin("tenant", "limit", "t", "--inodes", "1");
  await untilBanner(ofNode, "bad", "the quota is full: tenant t");
  await untilBanner(ofMount, "bad", "the storage is full: climate");
  expect([...ofNode.complaints, ...ofMount.complaints]).toEqual([]);
});

test("a dashboard that other machines can reach requires a token, and prompts for it", async () => {
  const port = await freePort();
  const own = await TestNode.start();
  const point = mountpoint();
  const command = ["mount", point, ...(await mountArguments(own)), "--cache-dir", tempDirectory(), "--http", `0.0.0.0:${port}`];
  const refused = await kiseki(command);
  expect(refused).toMatchObject({ status: 1 });
  expect(refused.stderr).toBe(
    "kiseki: http: 0.0.0.0 can be reached from other machines: give a token file or a certificate, or use 127.0.0.1\n",
  );
  expect(isMounted(point)).toBe(false);

  const token = "0123456789abcdef0123";
  const file = join(tempDirectory(), "token");
  writeFileSync(file, `${token}\n`, { mode: 0o600 });
  expect(statSync(file).mode & 0o77).toBe(0);
  expect(await kiseki([...command, "--http-token-file", file])).toMatchObject({ status: 0, stderr: "" });
  for (const path of ["", "data", "history", "metrics", "page.js"]) {
    const url = `http://127.0.0.1:${port}/${path}`;
    const without = await fetch(url);
    expect(without.status).toBe(401);
    expect(without.headers.get("www-authenticate")).toStartWith("Basic ");
    const response = await fetch(url, { headers: { authorization: `Bearer ${token}` } });
    expect(response.status).toBe(200);
    expect(response.headers.get("content-security-policy")).toContain("default-src 'none'");
  }
  expect((await kiseki(["umount", point])).status).toBe(0);
});

test("over HTTPS an operator's certificate is accepted, and a tenant's or a revoked one is refused", async () => {
  const [directory, port, mountPort] = [tempDirectory(), await freePort(), await freePort()];
  // The node starts first, because its directory has the CA.
  const own = await TestNode.start();
  const ca = ["--ca", join(own.dataDir, "pki")];
  const [page, alice] = [join(directory, "page.pem"), join(directory, "alice.pem")];
  expect(await kiseki(["certificate", "page", "localhost", "127.0.0.1", ...ca, "--out", page])).toMatchObject({ status: 0, stderr: "" });
  const made = await kiseki(["certificate", "operator", "alice", ...ca, "--out", alice]);
  expect(made.stdout).toContain(`openssl pkcs12 -export -in ${alice} -out alice.p12`);
  expect(statSync(alice).mode & 0o777).toBe(0o600);
  await runOk("openssl", ["pkcs12", "-export", "-in", alice, "-out", join(directory, "alice.p12"), "-passout", "pass:x"]);
  const { cert, key } = JSON.parse(readFileSync(await own.credentials("t"), "utf8")) as { cert: string; key: string };
  const tenant = join(directory, "tenant.pem");
  writeFileSync(tenant, key + cert);

  const status = async (url: string, ...args: string[]): Promise<string> => {
    const { stdout } = await run("curl", ["-s", "-o", join(directory, "response"), "-w", "%{http_code}", "--cacert", alice, ...args, url]);
    return stdout;
  };
  const onPort = async (at: number): Promise<void> => {
    const url = `https://localhost:${at}`;
    for (const path of ["/", "/data", "/metrics", "/page.js"]) expect(await status(url + path, "--cert", alice)).toBe("200");
    expect(await status(url, "--cert-type", "P12", "--cert", `${join(directory, "alice.p12")}:x`)).toBe("200");
    expect(await status(url, "--cert", alice, "-H", "Sec-Fetch-Site: cross-site")).toBe("403");
    expect(await status(url, "--cert", tenant)).toBe("403");
    expect(readFileSync(join(directory, "response"), "utf8")).toContain("kiseki certificate operator");
    expect(await status(url)).toBe("000");
  };
  const point = mountpoint();
  const mounting = ["mount", point, ...(await mountArguments(own)), "--cache-dir", tempDirectory()];
  expect(await kiseki([...mounting, "-o", `http=0.0.0.0:${mountPort},http_certificate=${page}`])).toMatchObject({ status: 0, stderr: "" });
  await onPort(mountPort);
  // The new mount process keeps the port.
  await runOk(KISEKI, ["mount", "--replace", point]);
  await onPort(mountPort);
  expect((await kiseki(["umount", point])).status).toBe(0);

  const token = join(directory, "token");
  writeFileSync(token, "0123456789abcdef0123\n", { mode: 0o600 });
  await own.restart("SIGTERM", ["--http", `0.0.0.0:${port}`, "--http-certificate", page, "--http-token-file", token]);
  const url = `https://localhost:${port}`;
  // The node serves mounts a moment before it serves its dashboard.
  while ((await status(url, "--cert", alice)) !== "200") await Bun.sleep(200);
  expect(await status(url)).toBe("401");
  expect(await status(url, "-H", "Authorization: Bearer 0123456789abcdef0123")).toBe("200");
  const serial = /serial (\w+)/.exec(made.stdout)?.[1] ?? "";
  expect((await kiseki(["certificate", "revoke", serial, ...ca])).status).toBe(0);
  while ((await status(url, "--cert", alice)) !== "401") await Bun.sleep(200);
});
