// Draws every page in the light, in the dark and on a phone: of a healthy cluster, with a lost node, and with full disks.
// Arguments: the directory for these, and the file for the picture of the README.

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { DESKTOP, launch, PAGES, PHONE, User } from "./browser.ts";
import { Cluster } from "./cluster.ts";
import { Device } from "./nbd.ts";

const [directory, readmePicture] = process.argv.slice(2);
const VARIANTS = [
  ["light", "light", DESKTOP],
  ["dark", "dark", DESKTOP],
  ["phone", "light", PHONE],
] as const;
const MIB = 1 << 20;

const cluster = new Cluster();
const browser = await launch();
let isLoaded = true;

async function draw(user: User, situation: string, node: string): Promise<void> {
  for (const path of [...PAGES, "/volumes/orders-db", `/nodes/${node}`]) {
    await user.page.goto(path);
    for (const [variant, colorScheme, viewport] of VARIANTS) {
      await user.page.emulateMedia({ colorScheme });
      await user.page.setViewportSize(viewport);
      const name = path.slice(1).replace(/s\/.*/, "") || "overview";
      await user.page.screenshot({ path: join(directory, `${situation}-${name}-${variant}.png`), fullPage: true });
    }
  }
  await user.page.setViewportSize(DESKTOP);
  await user.page.goto("/");
}

/** Reads and writes at a rate that rises and falls. */
async function load(device: Device): Promise<void> {
  for (let step = 0; isLoaded; step++) {
    await device.request(step % 3 ? "read" : "write", (step % 1024) * 16384, 16384);
    await sleep(12 + 8 * Math.sin(Date.now() / 15_000));
  }
}

try {
  const services = process.getuid?.() === 0 ? ["share", "etcd", "s3"] : ["etcd", "s3"];
  await cluster.start(["--nodes", "4", "--disk-size", "1GiB", "--serve", services.join()]);
  const user = await User.open(browser, await cluster.startConsole());
  await cluster.run("cluster", "set", "--overcommit", "500");
  for (const [name, size] of [
    ["orders-db", "1536Mi"],
    ["search-index", "96Mi"],
    ["metrics", "64Mi"],
  ]) {
    await cluster.run("volume", "create", name, "--size", size);
  }
  if (services.includes("share")) await cluster.run("share", "create", "uploads", "--size", "64MiB");
  await cluster.run("s3", "create", "media", "--size", "64MiB");
  await cluster.run("s3", "bucket", "create", "media", "invoices", "--quota", "32MiB");
  const device = await Device.open(await cluster.attach("orders-db"));
  const loading = load(device);
  await cluster.run("snapshot", "create", "orders-db", "before-upgrade");
  await cluster.run("volume", "create", "orders-test", "--from-snapshot", "orders-db@before-upgrade");
  await cluster.run("backup", "create", "metrics", ...cluster.store);
  const node = (await cluster.volume("orders-db")).replicas[0].node;
  await user.sees("Mean latency");
  await draw(user, "healthy", node);
  // The forecast needs two minutes, in which the plots get some steps too.
  await user.page.getByText("A forecast needs").waitFor({ state: "hidden", timeout: 180_000 });

  cluster.kill(node);
  await user.sees("degraded");
  await user.sees("All volumes work", "h1");
  await draw(user, "lost-node", node);
  await user.page.setViewportSize({ width: DESKTOP.width, height: 600 });
  await user.page.screenshot({ path: readmePicture, fullPage: true });
  await cluster.run("dev", "node", "start", node);
  await user.sees("All is well");

  isLoaded = false;
  await loading;
  for (let offset = 0; offset < 1536 * MIB && (await device.request("write", offset, MIB)) === 0; offset += MIB);
  device.close();
  await user.sees("is full");
  await draw(user, "full-disk", node);
} finally {
  await browser.close();
  await cluster.stop();
}
