// The console of a cluster of `dev up`, in Chromium. Each test builds on those before it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { after, afterEach, before, test } from "node:test";
import type { Browser } from "playwright-core";
import { launch, PAGES, User } from "./browser.ts";
import { Cluster, eventually, stopServer } from "./cluster.ts";
import { Device } from "./nbd.ts";

const MARKUP = `-"'><img src=x onerror=alert(1)><script>alert(2)</script>$(id)`;
const LABEL = "</code><b>bold</b><img src=x onerror=alert(3)>";
/** A server of shares needs root. */
const HAS_SHARES = process.getuid?.() === 0;

const cluster = new Cluster();
let browser: Browser;
let address: URL;
let user: User;

before(async () => {
  await cluster.start([
    "--nodes",
    "4",
    "--sparse",
    "--disk-size",
    "4GiB",
    "--serve",
    HAS_SHARES ? "share,etcd,s3,tables" : "etcd,s3,tables",
  ]);
  [browser, address] = await Promise.all([launch(), cluster.startConsole()]);
  user = await User.open(browser, address, { timezoneId: "Asia/Kolkata" });
});

afterEach(() => assert.deepEqual(user.faults.splice(0), []));

after(async () => {
  await browser?.close();
  await cluster.stop();
});

async function answer(path: string, headers: Record<string, string>, method = "GET"): Promise<IncomingMessage> {
  const [response] = await once(request(new URL(path, address), { method, headers, agent: false }).end(), "response");
  return response.resume();
}

test("only the secret opens it, and only at its own address and from its own pages", async () => {
  await user.sees("All is well");
  assert(!user.page.url().includes("secret"));
  for (const path of [...PAGES, "/?secret=wrong", "/export/volumes.csv", "/actions/create"]) {
    assert.equal((await answer(path, {})).statusCode, 401, path);
  }
  const own = await answer(`/volumes${address.search}`, {});
  assert.equal(own.statusCode, 200);
  assert.match(String(own.headers["content-security-policy"]), /^default-src 'none'; script-src 'self';/);
  assert.equal((await answer(address.href, { host: "console.example" })).statusCode, 403);
  const cookie = String(own.headers["set-cookie"]).split(";")[0];
  assert.equal((await answer("/actions/create", { cookie, origin: "http://127.0.0.1:1" }, "POST")).statusCode, 403);
  assert.equal((await answer("/actions/create", { cookie, origin: address.origin }, "POST")).statusCode, 422);
});

test("a form keeps what was typed, names the wrong field, and needs only the keyboard", async () => {
  await user.page.goto("/volumes");
  await user.follow("Create volume");
  await user.page.waitForSelector("[name=name]:focus");
  await user.page.keyboard.type("data");
  await user.page.keyboard.press("Tab");
  await user.page.keyboard.type("64 MB\n");
  await user.sees(/Correct the field Size.*use Ki, Mi, Gi or Ti/);
  assert.deepEqual(
    [await user.page.inputValue("[name=name]"), await user.page.inputValue("[aria-invalid]")],
    ["data", "64 MB"],
  );
  await user.checkAccessibility();
  await user.page.waitForSelector("[name=size]:focus");
  await user.page.keyboard.press("Control+a");
  await user.page.keyboard.type(" 64 mib\n");
  await user.sees(/volume create data --size 64MiB --replicas 3$/, "#command");
  await user.checkAccessibility();
  await user.submit({});
  await user.sees(/data.*healthy/, "#volumes tr");
  await user.follow("Create volume");
  await user.submit({ name: "data", size: "64Mi" });
  await user.sees("exists already", "#refusal");
});

test("a volume gets a snapshot, clones, a size, limits and replicas", async () => {
  await user.page.goto("/volumes/data");
  await user.does("Take snapshot", { name: MARKUP });
  await user.does(`Clone ${MARKUP}`, { name: "of-snapshot" });
  await user.sees("of-snapshot", ".tree > li > ul");
  await user.does("Clone", { name: "of-volume" });
  await user.does("Grow", { size: "80Mi" });
  await user.does("Change limits", { "write-iops": "5000", "read-bytes": "50MiB/s" });
  await user.sees("5000 writes, 50MiB read per second");
  await user.sees("It grew to 80MiB.");
  const data = await cluster.volume("data");
  assert.deepEqual([data.sizeBytes, data.limits?.writeIops, data.snapshots[0].name], [80 << 20, 5000, MARKUP]);
  await user.page.goto("/volumes/of-volume");
  await user.act("Change replicas", { replicas: "5" });
  await user.sees("NowhereToGo", "#refusal");
  await user.follow("Cancel");
  await user.does("Change replicas", { replicas: "2" });
  await user.sees("2 of 2");
});

test("the load appears, and a backup is made and restored", async () => {
  await user.page.goto("/volumes/data");
  const device = await Device.open(await cluster.attach("data"));
  await eventually(async () => {
    assert.equal(await device.request("write", 0, 65536), 0);
    assert(await user.page.getByText(/peak [\d.]+[KM]iB\/s/).isVisible());
  });
  device.close();
  await user.does("Back up", null);
  await user.page.goto("/backups");
  await user.sees(/data.*complete/, "#backups tr");
  const [{ backup, takenUnixMs }] = JSON.parse(await cluster.run("backup", "list", "--json", ...cluster.store));
  await user.sees(
    new Date(takenUnixMs).toLocaleTimeString("en-GB", { timeZone: "Asia/Kolkata" }).slice(0, 5),
    "#backups time",
  );
  await user.does(`Restore ${backup}`, { name: "restored" });
  assert.equal((await cluster.volume("restored")).sizeBytes, 80 << 20);
});

test("a mirror is listed with its role and its members", async () => {
  await cluster.run("mirror", "create", "offsite", "restored", ...cluster.store);
  await user.page.goto("/mirrors");
  await user.sees(/offsite.*mirrored.*primary/, "#mirrors tr");
  await cluster.run("mirror", "delete", "offsite", ...cluster.store);
  await user.sees("There are none");
});

test("what destroys data asks for the name, and the API refuses what is unsafe", async () => {
  await user.page.goto("/volumes/data");
  await user.act("Delete volume", null, "dat");
  await user.sees("this is not the name", "#refusal");
  await user.submit({ confirm: "data" });
  await user.sees(/is attached to .*\(Attached\)/, "#refusal");
  await user.follow("Back");
  await user.does(`Delete snapshot ${MARKUP}`, null, MARKUP);
  assert(!(await cluster.volume("data")).snapshots.some(({ name }) => name === MARKUP));
  await user.page.goto("/volumes/of-volume");
  await user.does("Delete volume", null, "of-volume");
  await eventually(() => assert.rejects(cluster.volume("of-volume"), /UnknownVolume/));
});

test("a label stays text, the search finds it, and the table is exported", async () => {
  await user.page.goto("/volumes");
  await user.page.keyboard.press("/");
  await user.page.keyboard.type("<B>bold");
  await user.sees("No volume matches");
  await cluster.createWithLabel("labelled", "note", LABEL);
  await user.sees("1 volume", "h2");
  assert.equal(await user.page.inputValue(":focus"), "<B>bold");
  const [download] = await Promise.all([user.page.waitForEvent("download"), user.follow("CSV")]);
  const csv = Buffer.concat(await (await download.createReadStream()).toArray()).toString();
  assert.match(csv, /^\ufeff"Name","State",.*\r\n"labelled","\w+",1048576,.*\r\n$/);
  await user.follow("labelled");
  await user.sees(`note=${LABEL}`);
  assert.equal(await user.page.locator("main :is(b, img, script)").count(), 0);
});

test("every page is accessible, fits a phone, and has no secret", async () => {
  if (HAS_SHARES) await cluster.run("share", "create", "files", "--size", "64MiB");
  const [{ name: store }] = JSON.parse(await cluster.run("s3", "list", "--json"));
  await cluster.run("s3", "bucket", "create", store, "photos", "--quota", "16MiB");
  await cluster.run("s3", "key", "create", store, "reader", "--ca-file", `${cluster.dir}/reader.crt`);
  const key = JSON.parse(
    await cluster.run("s3", "key", "get", store, "reader", "--json", "--ca-file", `${cluster.dir}/reader.crt`),
  );
  const expected: Record<string, RegExp> = {
    "/shares": HAS_SHARES ? /files.*healthy.*%/ : /There are none/,
    "/keyspaces": /healthy.*%.*connections: \d/,
    "/buckets": /photos.*0B of 16MiB/,
    "/tables": /healthy.*%/,
    "/nodes/node-0": /If it went now.*nothing stops/,
  };
  for (const path of [...PAGES, "/volumes/data", "/nodes/node-0"]) {
    await user.page.goto(path);
    await user.sees(expected[path] ?? /./);
    await user.checkAccessibility();
    const html = await user.page.content();
    for (const secret of [key.AWS_SECRET_ACCESS_KEY, address.searchParams.get("secret"), "PRIVATE KEY"]) {
      assert(secret && !html.includes(secret), path);
    }
  }
});

test("a killed node shows without a reload, and its disk is replaced", async () => {
  const lost = (await cluster.volume("data")).replicas[0].node;
  await user.page.goto(`/nodes/${lost}`);
  await user.act(`Replace disk of ${lost}`, null, lost);
  await user.sees("DiskServes", "#refusal");
  await user.page.goto("/");
  await user.sees("All is well", "h1");
  await user.page.evaluate("window.isSameDocument = true");
  cluster.kill(lost);
  await user.sees(new RegExp(`Node ${lost} does not answer.*What to do Start it.*Since`));
  await user.sees(/volumes are degraded/);
  await user.sees("All volumes work, but something needs attention", "h1");
  assert(await user.page.evaluate("window.isSameDocument"));
  await user.checkAccessibility();
  await user.follow(lost);
  await user.does(`Replace disk of ${lost}`, null, lost);
  await user.sees("0 volumes with a replica here");
  await eventually(async () => assert.equal((await cluster.volume("data")).health, "healthy"));
});

test("a drain is refused without a place for the replicas, and can be cancelled", async () => {
  const node = (await cluster.volume("data")).replicas[0].node;
  await user.page.goto(`/nodes/${node}`);
  await user.sees("not possible");
  await user.act("Drain storage", null, node);
  await user.sees("NowhereToGo", "#refusal");
  await cluster.run("node", "add", "spare");
  // While the new node is down, no replica can finish its move.
  await cluster.run("dev", "node", "stop", "spare");
  await user.follow("Back");
  await user.does("Drain storage", null, node);
  await user.page.goto("/");
  await user.sees(new RegExp(`Draining the storage of ${node}.*replicas`), ".activities");
  await user.follow(`Draining the storage of ${node}`);
  await user.does("Cancel drain", null);
  await user.sees("connected", "h1");
});

test("while the server is gone nothing is green, and the page continues when it is back", async () => {
  await user.page.goto("/volumes/restored");
  await user.sees("healthy", ".zone");
  await stopServer(cluster.console);
  await user.sees(/server does not answer.*last confirmed at .* ago/, "#offline");
  await user.seesNothingGood();
  await cluster.run("snapshot", "create", "restored", "meanwhile");
  await cluster.startConsole(address.port);
  await user.sees("meanwhile", ".tree");
  await user.page.waitForSelector("#offline", { state: "hidden" });
});

test("without a leader of the metadata plane the page says so, and how old its data is", async () => {
  await user.page.goto("/");
  await user.sees("connected");
  const nodes: { name: string; connected: boolean }[] = JSON.parse(await cluster.run("node", "list", "--json"));
  for (const { name } of nodes.filter((node) => node.connected).slice(1)) cluster.kill(name);
  await user.sees(/not known.*no leader of the metadata plane.*does not answer.*was read at .* ago/i, "#stale");
  await user.seesNothingGood();
  await user.checkAccessibility();
  await user.page.goto("/actions/create");
  await user.submit({ name: "late", size: "1Gi" });
  await user.sees("not known", "#refusal");
});
