// Chromium, and what a user does with the console in it.

import assert from "node:assert/strict";
import axe from "axe-core";
import { type Browser, type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { output, WAIT_MS } from "./cluster.ts";

export const PAGES = [
  "/",
  "/volumes",
  "/nodes",
  "/shares",
  "/keyspaces",
  "/buckets",
  "/tables",
  "/backups",
  "/mirrors",
];
export const DESKTOP = { width: 1280, height: 800 };
export const PHONE = { width: 390, height: 800 };

export async function launch(): Promise<Browser> {
  const executablePath = await output("sh", ["-c", "command -v chromium"]);
  // No name is resolved, so the browser reaches nothing but loopback.
  return chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });
}

export class User {
  /** Errors of the script, violations of the content security policy, dialogs, and requests to other sites. */
  readonly faults: string[] = [];
  readonly page: Page;
  private readonly origin: string;

  private constructor(page: Page, origin: string) {
    this.page = page;
    this.origin = origin;
  }

  static async open(browser: Browser, address: URL, options: BrowserContextOptions = {}): Promise<User> {
    const context = await browser.newContext({
      viewport: DESKTOP,
      locale: "en-GB",
      baseURL: address.origin,
      ...options,
    });
    context.setDefaultTimeout(WAIT_MS);
    const user = new User(await context.newPage(), address.origin);
    user.page.on("pageerror", (error) => user.faults.push(error.message));
    user.page.on("dialog", (dialog) => user.faults.push(`a dialog: ${dialog.message()}`));
    user.page.on("console", (line) => line.text().includes("Content Security Policy") && user.faults.push(line.text()));
    user.page.on("request", (request) => request.url().startsWith(user.origin) || user.faults.push(request.url()));
    await user.page.goto(address.href);
    return user;
  }

  /** Waits until the page shows the text. */
  async sees(text: string | RegExp, within = "main"): Promise<void> {
    try {
      await this.page.locator(within).filter({ hasText: text, visible: true }).first().waitFor();
    } catch {
      assert.fail(`${this.page.url()} does not show ${text} in ${within}:\n${await this.text()}`);
    }
  }

  text(): Promise<string> {
    return this.page.locator("main").innerText();
  }

  async follow(name: string): Promise<void> {
    await this.page.getByRole("link", { name, exact: true }).first().click();
  }

  /** Fills the fields with these names, and sends the form with the Enter key. */
  async submit(values: Record<string, string>): Promise<void> {
    for (const [name, value] of Object.entries(values)) await this.page.fill(`.field input[name="${name}"]`, value);
    await Promise.all([this.page.waitForEvent("load"), this.page.locator("form .primary").press("Enter")]);
  }

  /** Carries out an action of the page, and returns the command that it has shown. */
  async act(button: string, values: Record<string, string> | null, confirm?: string): Promise<string> {
    await this.follow(button);
    if (values) await this.submit(values);
    await this.page.waitForSelector("#command, #refusal");
    assert.match(await this.text(), /What it will do/);
    const command = await this.page.innerText("#command");
    await this.submit(confirm ? { confirm } : {});
    return command;
  }

  /** As `act`, for an action that has to succeed. */
  async does(button: string, values: Record<string, string> | null, confirm?: string): Promise<string> {
    const command = await this.act(button, values, confirm);
    await this.page.waitForSelector("#job.good, #job.critical, #refusal");
    assert.equal(await this.page.locator("#job.good").count(), 1, await this.text());
    return command;
  }

  /** No sign of a good state is visible, and none has its colour. */
  async seesNothingGood(): Promise<void> {
    assert.equal(await this.page.locator(".good .icon").filter({ visible: true }).count(), 0);
    const colours = await this.page.$$eval(".badge", (badges) => badges.map((badge) => getComputedStyle(badge).color));
    assert.equal(new Set(colours).size, 1);
  }

  /** Checks the page with axe-core, in the light on a desktop and in the dark on a phone. */
  async checkAccessibility(): Promise<void> {
    await this.page.evaluate(axe.source);
    for (const [colorScheme, viewport] of [
      ["dark", PHONE],
      ["light", DESKTOP],
    ] as const) {
      await this.page.emulateMedia({ colorScheme });
      await this.page.setViewportSize(viewport);
      const { violations } = await this.page.evaluate<axe.AxeResults>("axe.run({ resultTypes: ['violations'] })");
      const findings = violations.map(({ id, nodes }) => `${id}: ${nodes[0]?.html}`);
      assert.deepEqual(findings, [], `${this.page.url()}, ${colorScheme}`);
      const width = await this.page.evaluate(() => document.documentElement.scrollWidth);
      assert(width <= viewport.width, `${this.page.url()} is ${width} pixels wide`);
    }
  }
}
