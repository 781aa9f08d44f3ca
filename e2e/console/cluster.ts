// A cluster of `dev up` in a temporary directory, and its console.

import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect } from "node:http2";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const PROGRAM = process.env.HOLDFAST ?? "holdfast";
export const WAIT_MS = 90_000;

export interface VolumeJson {
  id: string;
  name: string;
  sizeBytes: number;
  replicasWanted: number;
  health: string;
  limits: Record<string, number> | null;
  replicas: { node: string }[];
  snapshots: { name: string }[];
}

export interface Server {
  process: ChildProcess;
  /** The first line of its output. */
  line: string;
}

export async function output(program: string, words: string[], input = ""): Promise<string> {
  const running = promisify(execFile)(program, words, { timeout: 2 * WAIT_MS, maxBuffer: 256 << 20 });
  running.child.stdin?.on("error", () => undefined).end(input);
  return (await running).stdout.trim();
}

/** Starts a program in a process group of its own, and waits for its first line. */
export async function startServer(program: string, words: string[]): Promise<Server> {
  const child = spawn(program, words, { stdio: ["ignore", "pipe", "pipe"], detached: true });
  let errors = "";
  child.stderr.on("data", (chunk: Buffer) => {
    errors = (errors + chunk).slice(-4000);
  });
  process.once("exit", () => signalGroup(child));
  const lines = createInterface({ input: child.stdout });
  const ended = once(child, "close").then(() => [undefined]);
  const [line] = await Promise.race([once(lines, "line", { signal: AbortSignal.timeout(WAIT_MS) }), ended]);
  assert(line, `${words.at(-1)}: ${errors}`);
  return { process: child, line };
}

function signalGroup(child: ChildProcess): boolean {
  return child.exitCode === null && child.signalCode === null && process.kill(-Number(child.pid), "SIGTERM");
}

export async function stopServer(server: Server | undefined): Promise<void> {
  if (server && signalGroup(server.process)) await once(server.process, "exit");
}

/** Repeats a check until it does not throw. */
export async function eventually<T>(check: () => Promise<T>): Promise<T> {
  for (const until = Date.now() + WAIT_MS; ; await sleep(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > until) throw error;
    }
  }
}

export class Cluster {
  readonly dir = mkdtempSync(join(tmpdir(), "holdfast-"));
  readonly store = ["--store", join(this.dir, "backups"), "--key-file", join(this.dir, "backup.key")];
  console?: Server;
  private supervisor?: Server;
  private readonly attached = new Set<string>();

  async start(options: string[]): Promise<void> {
    this.supervisor = await startServer(PROGRAM, ["dev", "up", "--no-restart", ...options, "--dir", this.dir]);
    await this.run("backup", "key", "new", "--output", join(this.dir, "backup.key"));
    await this.run("backup", "store", "create", ...this.store);
  }

  /** Returns the address with its secret. */
  async startConsole(port = "0"): Promise<URL> {
    this.console = await startServer(PROGRAM, [
      "--cluster",
      this.dir,
      "ui",
      "--no-open",
      "--port",
      port,
      ...this.store,
    ]);
    return new URL(this.console.line);
  }

  run(...words: string[]): Promise<string> {
    return output(PROGRAM, ["--cluster", this.dir, ...words]);
  }

  async volume(name: string): Promise<VolumeJson> {
    return JSON.parse(await this.run("volume", "get", name, "--json"));
  }

  /** Returns the path of its NBD socket. */
  async attach(volume: string): Promise<string> {
    const socket = join(this.dir, `${volume}.sock`);
    await this.run("attach", volume, "--nbd-socket", socket);
    this.attached.add(volume);
    return socket;
  }

  kill(node: string): void {
    const pid = this.nodes().find(({ name }) => name === node)?.pid;
    assert(pid, `${node} does not run`);
    process.kill(pid, "SIGKILL");
  }

  /** The command line sets no labels, so this calls the API. Key and value together are shorter than 100 bytes. */
  async createWithLabel(name: string, key: string, value: string): Promise<void> {
    const field = (number: number, bytes: Buffer) => Buffer.concat([Buffer.of((number << 3) | 2, bytes.length), bytes]);
    const label = field(8, Buffer.concat([field(1, Buffer.from(key)), field(2, Buffer.from(value))]));
    const oneMebibyte = Buffer.of(2 << 3, 0x80, 0x80, 0x40);
    const message = Buffer.concat([field(1, Buffer.from(name)), oneMebibyte, label]);
    const [ca, cert, privateKey] = ["ca.pem", "admin.pem", "admin.key"].map((file) =>
      readFileSync(join(this.dir, "pki", file)),
    );
    // Only the leader accepts it. A certificate names a node, and not its address.
    for (const { api } of this.nodes()) {
      const session = connect(`https://${api}`, { ca, cert, key: privateKey, checkServerIdentity: () => undefined });
      const call = session.request({
        ":method": "POST",
        ":path": "/holdfast.v1.Cluster/CreateVolume",
        "content-type": "application/grpc",
      });
      await once(call.end(Buffer.concat([Buffer.of(0, 0, 0, 0, message.length), message])).resume(), "close");
      session.close();
    }
  }

  async stop(): Promise<void> {
    await stopServer(this.console);
    for (const volume of this.attached) await this.run("detach", volume, "--force");
    await stopServer(this.supervisor);
    rmSync(this.dir, { recursive: true, force: true, maxRetries: 10 });
  }

  private nodes(): { name: string; pid: number; api: string }[] {
    return JSON.parse(readFileSync(join(this.dir, "cluster.json"), "utf8")).nodes;
  }
}
