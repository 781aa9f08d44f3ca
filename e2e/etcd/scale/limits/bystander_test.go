package limits

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
)

const (
	bystanderKey          = "bystander"
	bystanderLeaseSeconds = 10
	bystanderLeases       = 1
)

// Starts a client with its own connection that only renews a lease. The test fails if it loses that.
func (f *fixture) startBystander(keyspace *cluster.Store) {
	client := f.newClient(keyspace)
	lease, err := client.Grant(f.ctx, bystanderLeaseSeconds)
	f.must(err)
	f.ok(client.Put(f.ctx, bystanderKey, "alive", clientv3.WithLease(lease.ID)))
	renewals, err := client.KeepAlive(context.Background(), lease.ID)
	f.must(err)
	<-renewals
	start := time.Now()
	lastRenewal := make(chan time.Duration, 1)
	go func() {
		var elapsed time.Duration
		for range renewals {
			elapsed = time.Since(start)
		}
		lastRenewal <- elapsed
	}()

	f.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), bystanderLeaseSeconds*time.Second)
		defer cancel()
		if _, err := client.KeepAliveOnce(ctx, lease.ID); err != nil {
			f.Errorf("the bystander in %s cannot renew its lease: %v", keyspace.Name, err)
		}
		select {
		case elapsed := <-lastRenewal:
			f.Errorf("the bystander in %s has given up its lease; the last renewal was at %.1f s", keyspace.Name, elapsed.Seconds())
		default:
		}
		response, err := client.Get(ctx, bystanderKey)
		f.must(err)
		f.equal("keys of the bystander in "+keyspace.Name, len(response.Kvs), 1)
	})
}
