// Measures the console of a large cluster. Arguments: the number of storage nodes, and that of volumes (default: 5,000).

import { mkdirSync, readFileSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, User } from "./browser.ts";
import { Cluster } from "./cluster.ts";

const [nodes, volumes = 5000] = process.argv.slice(2).map(Number);
/** The most that `dev up` starts at first. */
const FIRST_NODES_MAX = 16;
const DISK_BYTES = 512 << 20;
const IDLE_SECONDS = 120;
const TURNS = 5;

const cluster = new Cluster();
const browser = await launch();

function processorSeconds(): number {
  const fields = readFileSync(`/proc/${cluster.console?.process.pid}/stat`, "utf8").split(") ")[1].split(" ");
  return (Number(fields[11]) + Number(fields[12])) / 100;
}

function mebibytes(field: string): string {
  const status = readFileSync(`/proc/${cluster.console?.process.pid}/status`, "utf8");
  return (Number(status.match(new RegExp(`${field}:\\s*(\\d+)`))?.[1]) / 1024).toFixed(0);
}

/** `prepare` is not part of the time. */
async function time(
  what: string,
  work: (turn: number) => Promise<unknown>,
  prepare?: (turn: number) => Promise<unknown>,
): Promise<void> {
  const times: number[] = [];
  for (let turn = 0; turn < TURNS; turn++) {
    await prepare?.(turn);
    const start = performance.now();
    await work(turn);
    times.push(Math.round(performance.now() - start));
  }
  times.sort((a, b) => a - b);
  console.log(`${what}: median ${times[TURNS >> 1]} ms, longest ${times[TURNS - 1]} ms`);
}

/** Waits in the page for each frame, because Playwright itself would ask only twice a second. */
function shows(user: User, text: string): Promise<unknown> {
  return user.page.waitForSelector("main").then(() =>
    user.page.evaluate(async (text) => {
      while (!document.querySelector("main")?.textContent?.includes(text)) await new Promise(requestAnimationFrame);
    }, text),
  );
}

/** The intervals between frames while the page scrolls for three seconds, the longest first. */
async function scroll(): Promise<number[]> {
  const intervals: number[] = [];
  for (let last = await new Promise(requestAnimationFrame); intervals.length < 180;) {
    scrollBy(0, 16);
    const now = await new Promise(requestAnimationFrame);
    intervals.push(Math.round(now - last));
    last = now;
  }
  return intervals.sort((a, b) => b - a);
}

try {
  await cluster.start([
    "--nodes",
    String(Math.min(nodes, FIRST_NODES_MAX)),
    "--sparse",
    "--disk-size",
    String(DISK_BYTES),
  ]);
  await cluster.run("cluster", "set", "--overcommit", "1000");
  let added = FIRST_NODES_MAX;
  const add = async () => {
    while (added < nodes) {
      // The node would reserve the whole space of a disk that it creates itself.
      const name = `node-${added++}`;
      mkdirSync(join(cluster.dir, name));
      writeFileSync(join(cluster.dir, name, "disk"), "");
      truncateSync(join(cluster.dir, name, "disk"), DISK_BYTES);
      await cluster.run("node", "add", name);
    }
  };
  await Promise.all(Array.from({ length: 4 }, add));
  console.log(`${nodes} storage nodes are up`);
  let created = 0;
  const create = async () => {
    while (created < volumes) await cluster.run("volume", "create", `volume-${created++}`, "--size", "1MiB");
  };
  await Promise.all(Array.from({ length: 8 }, create));
  console.log(`${volumes} volumes are created`);

  const address = await cluster.startConsole();
  await sleep(20_000);
  const before = processorSeconds();
  await sleep(IDLE_SECONDS * 1000);
  console.log(`no page open: ${((100 * (processorSeconds() - before)) / IDLE_SECONDS).toFixed(2)} % of a core`);

  const user = await User.open(browser, new URL("/healthz", address));
  const start = performance.now();
  await user.page.goto(address.href);
  console.log(`first view after that: ${Math.round(performance.now() - start)} ms`);
  await shows(user, "All is well");
  console.log(`confirmed as current: ${Math.round(performance.now() - start)} ms`);
  for (const path of ["/", "/nodes", "/nodes/node-0", "/volumes/volume-0", "/volumes"]) {
    await time(`open ${path}`, () => user.page.goto(path));
  }
  const intervals = await user.page.evaluate(scroll);
  console.log(`frames while scrolling: median ${intervals[90]} ms, longest ${intervals[0]} ms`);
  await time("search", async (turn) => {
    await user.page.fill("[name=q]", `volume-${volumes - 1 - turn}`);
    await shows(user, `volume-${volumes - 1 - turn}`);
  });
  await user.page.fill("[name=q]", "new-");
  await time(
    "a new volume appears",
    (turn) => shows(user, `new-${turn}`),
    (turn) => cluster.run("volume", "create", `new-${turn}`, "--size", "1MiB"),
  );
  await time(
    "a new size appears",
    (turn) => shows(user, `${turn + 2}MiB`),
    (turn) => cluster.run("volume", "resize", "new-0", "--size", `${turn + 2}MiB`),
  );
  console.log(
    `memory of the console: ${mebibytes("VmHWM")} MiB at most; now ${mebibytes("RssAnon")} MiB without its program`,
  );
} finally {
  await browser.close();
  await cluster.stop();
}
