// The console in Kubernetes, through `kubectl holdfast ui`, whose script is in PLUGIN. Each test builds on those before it.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { Browser } from "playwright-core";
import { launch, PAGES, User } from "./browser.ts";
import { eventually, output, type Server, startServer, stopServer } from "./cluster.ts";

const [SHOP, BANK, SYSTEM] = ["console-shop", "console-bank", "holdfast-system"];
/** A class of `e2e/values.yaml` that creates a volume without a pod. */
const CLASS = "holdfast-immediate";
const MARKUP = "<img src=x onerror=alert(1)>";

let browser: Browser;
let forward: Server;
let admin: User;
let owner: User;
let foreignPath: string;

function kubectl(words: string, input = ""): Promise<string> {
  return output("kubectl", words.split(" "), input);
}

function create(
  apiVersion: string,
  kind: string,
  name: string,
  namespace: string | null,
  rest: object,
): Promise<string> {
  return kubectl("create --filename -", JSON.stringify({ apiVersion, kind, metadata: { name, namespace }, ...rest }));
}

function plugin(...words: string[]): string[] {
  return ["-c", process.env.PLUGIN ?? "", "kubectl-holdfast", ...words];
}

async function logIn(account: string): Promise<User> {
  const user = await User.open(browser, new URL("/volumes", forward.line));
  await user.submit({ token: ` Bearer ${await kubectl(`--namespace ${SHOP} create token ${account}`)}` });
  await user.sees("Volumes", "h1");
  return user;
}

async function createClaim(user: User, namespace: string, name: string): Promise<void> {
  await user.page.goto("/actions/create");
  await user.page.selectOption("[name=class]", CLASS);
  await user.submit({ name, namespace, size: "32Mi" });
  await user.sees("kubectl create --filename -", "#command");
  await user.submit({});
  await user.sees(new RegExp(`${namespace}/${name}.*healthy`), "#volumes tr");
}

/** Sends the last step of an action, as a user can who knows its address. */
async function post(user: User, path: string, form: Record<string, string>): Promise<number> {
  return (await user.page.request.post(path, { form: { step: "run", ...form }, maxRedirects: 0 })).status();
}

before(async () => {
  for (const namespace of [SHOP, BANK]) await kubectl(`create namespace ${namespace}`);
  for (const account of ["owner", "reader", "nobody"])
    await kubectl(`--namespace ${SHOP} create serviceaccount ${account}`);
  for (const [account, role] of [
    ["owner", "admin"],
    ["reader", "viewer"],
  ]) {
    await kubectl(
      `--namespace ${SHOP} create rolebinding ${account} --clusterrole holdfast-console-${role} --serviceaccount ${SHOP}:${account}`,
    );
  }
  const key = await output("sh", plugin("backup", "key", "new"));
  await create("v1", "Secret", "console-key", SYSTEM, { stringData: { key } });
  const spec = {
    storageClassName: CLASS,
    accessModes: ["ReadWriteOnce"],
    resources: { requests: { storage: "64Mi" } },
  };
  await create("v1", "PersistentVolumeClaim", "console-store", SYSTEM, { spec });
  await create("holdfast.dev/v1alpha1", "BackupStore", "console", null, {
    spec: { claim: { name: "console-store", prefix: "store" }, keySecret: "console-key" },
  });
  const parameters = { "holdfast.dev/maxReadIops": "700" };
  await create("storage.k8s.io/v1", "VolumeAttributesClass", "console-slow", null, {
    driverName: "csi.holdfast.dev",
    parameters,
  });
  [browser, forward] = await Promise.all([launch(), startServer("sh", plugin("ui", "--no-open", "--port", "0"))]);
});

after(async () => {
  await browser?.close();
  await stopServer(forward);
  await kubectl(
    `delete --wait=false --ignore-not-found namespace/${SHOP} namespace/${BANK} volumeattributesclass/console-slow`,
  );
  await kubectl(
    `--namespace ${SYSTEM} delete --ignore-not-found backupstore/console secret/console-key pvc/console-store`,
  );
  await kubectl(`wait --for=delete --timeout=170s namespace/${SHOP} namespace/${BANK}`);
});

test("the plugin logs an administrator in, who sees every page", async () => {
  admin = await User.open(browser, new URL(forward.line));
  await admin.sees("3 connected");
  assert(!admin.page.url().includes("token"));
  await createClaim(admin, BANK, "ledger");
  await admin.follow(`${BANK}/ledger`);
  await admin.sees("Replicas");
  foreignPath = new URL(admin.page.url()).pathname;
  for (const path of [...PAGES, "/nodes/main-main-0"]) assert.equal((await admin.page.goto(path))?.status(), 200, path);
  await admin.act("Drain storage", null, "main-main-0");
  await admin.sees("NowhereToGo", "#refusal");
  await admin.follow("Back");
  assert.match(
    await admin.act("Replace disk of main-main-0", null, "main-main-0"),
    /^kubectl holdfast .* disk replace /,
  );
  await admin.sees("DiskServes", "#refusal");
});

test("a wrong token opens nothing", async () => {
  const stranger = await User.open(browser, new URL("/", forward.line));
  await stranger.submit({ token: "guessed" });
  await stranger.sees("does not accept this token");
  await stranger.checkAccessibility();
  for (const path of PAGES) assert.equal((await stranger.page.request.get(path)).status(), 401);
});

test("a user of one namespace acts there with the own token", async () => {
  owner = await logIn("owner");
  await createClaim(owner, SHOP, "data");
  await owner.follow(`${SHOP}/data`);
  await owner.does("Take snapshot", { name: "before" });
  await owner.does("Clone before", { name: "copy" });
  await owner.sees(`${SHOP}/copy`, ".tree");
  assert.match(
    await owner.does("Grow", { size: "48Mi" }),
    /^kubectl --namespace console-shop patch persistentvolumeclaims data /,
  );
  await owner.sees("It grew to 48MiB.");
  await owner.does("Change class", { class: "console-slow" });
  await owner.sees("700 reads per second");
  await owner.does("Delete snapshot before", null, "before");
  const uid = await kubectl(`--namespace ${SHOP} get pvc/data --output jsonpath={.metadata.uid}`);
  await create("v1", "Event", "markup", SHOP, {
    involvedObject: { namespace: SHOP, uid },
    reason: "Test",
    message: MARKUP,
  });
  await owner.sees(`Test: ${MARKUP}`);
  await owner.does("Back up", {});
  await owner.sees("complete", "#backups");
  await owner.page.locator("#backups .button").click();
  await owner.submit({ name: "restored" });
  await owner.submit({});
  await owner.page.goto("/volumes");
  await owner.sees(new RegExp(`${SHOP}/restored.*healthy`), "#volumes tr");
  await owner.follow(`${SHOP}/copy`);
  await owner.does("Delete volume", null, "copy");
  await eventually(() => assert.rejects(kubectl(`--namespace ${SHOP} get pvc/copy`), /NotFound/));
  assert.deepEqual(owner.faults, []);
});

test("an administrator changes limits and replicas, and sees schedules and load", async () => {
  const spec = { store: "console", schedule: "@daily", keep: { last: 1 } };
  await create("holdfast.dev/v1alpha1", "VolumeBackupSchedule", "nightly", BANK, { spec });
  await admin.page.goto(foreignPath);
  await admin.does("Change limits", { "write-bytes": "1Mi" });
  await admin.sees("1MiB written per second");
  await admin.does("Change replicas", { replicas: "2" });
  await admin.sees("2 of 2");
  await admin.page.goto("/backups");
  await admin.sees(/nightly.*protected.*not tested/, "#schedules");
  await admin.checkAccessibility();
  await admin.page.goto("/volumes?q=console-store");
  await admin.follow(`${SYSTEM}/console-store`);
  await admin.sees(/Pods.*holdfast-mover-console/);
  await admin.sees(/peak [\d.]+ ms/);
});

test("that user sees and changes nothing of another namespace or of the cluster", async () => {
  const foreign = await kubectl(
    `get volumes.holdfast.dev ${foreignPath.split("/")[2]} --output jsonpath={.status.volumeId}`,
  );
  for (const path of [
    ...PAGES,
    "/volumes?q=ledger+bank",
    ...["volumes", "backups", "schedules", "backup-stores"].map((name) => `/export/${name}.csv`),
  ]) {
    assert.doesNotMatch(
      await (await owner.page.request.get(path)).text(),
      new RegExp(`${BANK}|${SYSTEM}|${foreign}`),
      path,
    );
  }
  const statuses = {
    [foreignPath]: 404,
    [`/volumes/${foreign}`]: 404,
    "/nodes": 403,
    "/nodes/main-main-0": 403,
    "/export/disks.csv": 404,
  };
  for (const [path, status] of Object.entries(statuses))
    assert.equal((await owner.page.request.get(path)).status(), status, path);
  assert.equal(await post(owner, `/actions/delete?volume=${foreign}`, { confirm: "ledger" }), 404);
  const node = await kubectl(`--namespace ${SYSTEM} get storagenode/main-main-0 --output jsonpath={.spec.nodeId}`);
  assert.equal(await post(owner, `/actions/drain?node=${node}`, { confirm: "main-main-0" }), 404);
  await owner.page.goto("/actions/create");
  await owner.submit({ name: "intruder", namespace: BANK, size: "1Gi" });
  await owner.sees(/Correct the field Namespace.*may not create persistentvolumeclaims/);
});

test("a reader is offered no action and is refused one, and a user without rights sees nothing", async () => {
  const reader = await logIn("reader");
  await reader.follow(`${SHOP}/data`);
  await reader.sees("Replicas");
  assert.equal(await reader.page.locator(".title .button").count(), 0);
  const id = await reader.page.locator("dt:text('Identifier') + dd").innerText();
  assert.equal(await post(reader, `/actions/delete?volume=${id}`, { confirm: "data" }), 403);
  const nobody = await logIn("nobody");
  await nobody.sees("no volumes that you may see");
  await nobody.follow("Overview");
  await nobody.sees("There is nothing that you may see");
  await nobody.page.getByRole("button", { name: "Log out" }).click();
  await nobody.sees("Log in", "h1");

  // A right that is taken away ends actions at once, and an open page soon after.
  await owner.page.goto(`/actions/delete?volume=${id}`);
  await kubectl(`--namespace ${SHOP} delete rolebinding/owner serviceaccount/reader`);
  await eventually(() =>
    assert.rejects(kubectl(`--namespace ${SHOP} auth can-i delete pvc --as system:serviceaccount:${SHOP}:owner`)),
  );
  await owner.submit({ confirm: "data" });
  await owner.sees(/may not delete|Not found|Not allowed/);
  await reader.sees("Log in", "h1");
  assert.equal(await kubectl(`--namespace ${SHOP} get pvc/data --output jsonpath={.metadata.deletionTimestamp}`), "");
});
