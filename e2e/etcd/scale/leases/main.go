// Command leases counts the leases that Go clients lose when the leader is killed, on a keyspace and on etcd.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

const grantWorkers = 128

var (
	leaseCount  = flag.Int("leases", 100_000, "number of leases, each with one key")
	clientCount = flag.Int("clients", 20, "number of clients, each with all endpoints")
	ttl         = flag.Duration("ttl", 30*time.Second, "time of each lease")
	systems     = flag.String("systems", "holdfast,etcd", "systems to run, in this order")
	timeout     = flag.Duration("timeout", 15*time.Minute, "time limit for each system")
)

func main() {
	flag.Parse()
	if *leaseCount < 1 || *clientCount < 1 || *ttl < 2*time.Second {
		log.Fatal("-leases and -clients must be at least 1, and -ttl at least 2s")
	}
	if err := cluster.Compare(*systems, *timeout, measure); err != nil {
		log.Fatal(err)
	}
}

func measure(ctx context.Context, store *cluster.Store, report *cluster.Report) error {
	var clients []*clientv3.Client
	for range *clientCount {
		client, err := store.Client(store.Addresses...)
		if err != nil {
			return err
		}
		defer client.Close()
		clients = append(clients, client)
	}
	start := time.Now()
	leases := make([]lease, *leaseCount)
	err := run.Each(len(leases), grantWorkers, func(index int) error {
		return leases[index].start(ctx, clients[index%len(clients)], index)
	})
	if err != nil {
		return err
	}
	report.Add("leases", "%d of %v", len(leases), *ttl)
	report.Add("time to grant them and put their keys", "%.1f s", time.Since(start).Seconds())

	// A client renews after a third of the time, so the kill meets the full rate of renewals.
	if err := run.Sleep(ctx, *ttl/2); err != nil {
		return err
	}
	if err := report.AddLeaderMemory(ctx, store, "peak RSS of the leader"); err != nil {
		return err
	}
	report.Add("given up by their clients before the kill", "%d", countGivenUp(leases))
	log.Print("killing the leader")
	if err := store.KillLeader(ctx); err != nil {
		return err
	}
	// The new leader gives each lease its whole time again, so only a longer wait shows that they are renewed.
	if err := run.Sleep(ctx, *ttl*3/2); err != nil {
		return err
	}
	return reportLosses(ctx, clients[0], leases, report)
}

func reportLosses(ctx context.Context, client *clientv3.Client, leases []lease, report *cluster.Report) error {
	response, err := client.Get(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}
	isStored := map[string]bool{}
	for _, entry := range response.Kvs {
		isStored[string(entry.Key)] = true
	}
	var lostCount int
	var longestGap time.Duration
	for index := range leases {
		lease := &leases[index]
		if lease.isGivenUp.Load() || !isStored[lease.key] {
			lostCount++
		}
		longestGap = max(longestGap, time.Duration(lease.longestGap.Load()))
	}
	report.Add("given up by their clients at the end", "%d", countGivenUp(leases))
	report.Add("keys deleted", "%d", len(leases)-len(isStored))
	report.Add("longest time between two renewals", "%.1f s", longestGap.Seconds())
	report.Add("lost", "%d", lostCount)
	if lostCount > 0 {
		return fmt.Errorf("%d leases were lost", lostCount)
	}
	return nil
}
