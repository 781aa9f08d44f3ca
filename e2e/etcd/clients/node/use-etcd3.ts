// The test program for etcd3, which resumes watchers and renews leases by itself. See ../take_over.py.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { Etcd3, EtcdLockFailedError, Range } from "etcd3";

async function main(): Promise<void> {
  assert(process.env.ENDPOINTS);
  const client = new Etcd3({
    hosts: process.env.ENDPOINTS.split(","),
    credentials: {
      rootCertificate: readFileSync("ca.crt"),
      certChain: readFileSync("tls.crt"),
      privateKey: readFileSync("tls.key"),
    },
    // grpc-js gives the endpoint's IP address to TLS as the server's name, which Node.js refuses. Each server's
    // certificate also has this name.
    grpcOptions: { "grpc.ssl_target_name_override": "localhost" },
  });
  await checkKeys(client);
  await checkPages(client);
  await checkLock(client);
  await checkElection(client);
  await outlastTakeOver(client);
  client.close();
}

async function checkKeys(client: Etcd3): Promise<void> {
  const replaceRed = async (value: string): Promise<boolean> => {
    const response = await client.if("color", "Value", "==", "red").then(client.put("color").value(value)).commit();
    return response.succeeded;
  };
  await client.put("color").value("red");
  assert.equal(await replaceRed("blue"), true);
  assert.equal(await replaceRed("green"), false);
  assert.equal(await client.get("color"), "blue");
  await client.delete().key("color");
  assert.equal(await client.get("color"), null);
}

async function checkPages(client: Etcd3): Promise<void> {
  const keys = Array.from({ length: 25 }, (_, index) => `items/${10 + index}`);
  await Promise.all(keys.map((key) => client.put(key).value("").exec()));
  const pages: string[][] = [];
  let start = "items/";
  for (;;) {
    const response = await client.getAll().inRange(new Range(start, "items0")).limit(10).exec();
    const page = response.kvs.map((item) => item.key.toString());
    pages.push(page);
    if (!response.more) break;
    start = `${page.at(-1)}\0`;
  }
  assert.deepEqual(pages, [keys.slice(0, 10), keys.slice(10, 20), keys.slice(20)]);
}

async function checkLock(client: Etcd3): Promise<void> {
  const first = await client.lock("lock").acquire();
  await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);
  await first.release();
  const second = await client.lock("lock").acquire();
  await second.release();
}

async function checkElection(client: Etcd3): Promise<void> {
  const election = client.election("scheduler");
  const first = await election.campaign("first").wait();
  const second = election.campaign("second");
  const succession = second.wait();
  await second.getCampaignKey();
  assert.equal(await election.leader(), "first");
  await first.resign();
  await succession;
  assert.equal(await election.leader(), "second");
  await second.resign();
}

async function outlastTakeOver(client: Etcd3): Promise<void> {
  const lease = client.lease(Number(process.env.LEASE_SECONDS));
  lease.on("lost", (error) => assert.fail(error));
  await lease.put("leased").value("alive");
  const watcher = await client.watch().key("counter").create();
  watcher.on("put", (item) => console.log(item.value.toString()));
  watcher.on("delete", () => console.log("deleted"));
  console.log("watching");
  await once(watcher, "delete");
  assert.equal(await client.get("leased"), "alive");
  await lease.revoke();
  await watcher.cancel();
}

await main();
