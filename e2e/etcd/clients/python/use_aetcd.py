"""The test program for aetcd, which uses gRPC and has no pages and no elections. See ../take_over.py."""

import asyncio
import os
from contextlib import suppress
from urllib.parse import urlsplit

import aetcd

LEASE_SECONDS = int(os.environ["LEASE_SECONDS"])
RECONNECT_SECONDS = 0.1


async def main() -> None:
    url = urlsplit(os.environ["ENDPOINTS"].split(",")[0])
    async with aetcd.Client(url.hostname, url.port) as client:
        await check_keys(client)
        await check_ranges(client)
        await check_lock(client)
        await outlast_take_over(client)


async def check_keys(client: aetcd.Client) -> None:
    await client.put(b"color", b"red")
    assert await client.replace(b"color", b"red", b"blue")
    assert not await client.replace(b"color", b"red", b"green")
    assert (await client.get(b"color")).value == b"blue"
    assert await client.delete(b"color")
    assert await client.get(b"color") is None


async def check_ranges(client: aetcd.Client) -> None:
    keys = [b"items/%02d" % number for number in range(25)]
    await client.transaction([], [client.transactions.put(key, b"") for key in keys], [])
    assert [item.key for item in await client.get_range(keys[10], keys[20])] == keys[10:20]
    assert [item.key for item in await client.get_prefix(b"items/", sort_order="descend")] == keys[::-1]


async def check_lock(client: aetcd.Client) -> None:
    first = client.lock(b"lock")
    second = client.lock(b"lock")
    assert await first.acquire()
    assert not await second.acquire(timeout=0)
    assert all(await asyncio.gather(second.acquire(timeout=None), first.release()))
    assert await second.release()


async def outlast_take_over(client: aetcd.Client) -> None:
    lease = await client.lease(LEASE_SECONDS)
    put = await client.put(b"leased", b"alive", lease)
    async with asyncio.TaskGroup() as tasks:
        renewal = tasks.create_task(renew(lease))
        print("watching")
        await print_events(client, put.header.revision + 1)
        renewal.cancel()
    assert await lease.keys() == [b"leased"]
    await lease.revoke()


async def renew(lease: aetcd.Lease) -> None:
    while True:
        with suppress(aetcd.ConnectionFailedError):
            assert (await lease.refresh()).TTL == LEASE_SECONDS
        await asyncio.sleep(1)


async def print_events(client: aetcd.Client, next_revision: int) -> None:
    """The library reports a lost connection, and leaves it to the application to watch again."""
    while True:
        with suppress(aetcd.ConnectionFailedError):
            async for event in await client.watch(b"counter", start_revision=next_revision):
                if event.kind == aetcd.EventKind.DELETE:
                    print("deleted")
                    return
                print(event.kv.value.decode())
                next_revision = event.kv.mod_revision + 1
        await asyncio.sleep(RECONNECT_SECONDS)


asyncio.run(main())
