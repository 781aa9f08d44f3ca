package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const keyPrefix = "instances/"

// What a client knows of one lease.
type lease struct {
	key string
	// KeepAlive has closed its channel: the lease has ended, or no renewal was answered for its whole time.
	isGivenUp atomic.Bool
	// Between two answers to renewals, in nanoseconds.
	longestGap atomic.Int64
}

// Grants the lease, puts its key, and renews it until the client is closed.
func (l *lease) start(ctx context.Context, client *clientv3.Client, index int) error {
	grant, err := client.Grant(ctx, int64(ttl.Seconds()))
	if err != nil {
		return err
	}
	l.key = fmt.Sprintf("%s%08d", keyPrefix, index)
	if _, err := client.Put(ctx, l.key, "alive", clientv3.WithLease(grant.ID)); err != nil {
		return err
	}
	// A context that can end would cost a further goroutine for each lease.
	renewals, err := client.KeepAlive(context.Background(), grant.ID)
	if err != nil {
		return err
	}
	go func() {
		renewedAt := time.Now()
		for range renewals {
			l.longestGap.Store(max(l.longestGap.Load(), int64(time.Since(renewedAt))))
			renewedAt = time.Now()
		}
		l.isGivenUp.Store(true)
	}()
	return nil
}

func countGivenUp(leases []lease) int {
	count := 0
	for index := range leases {
		if leases[index].isGivenUp.Load() {
			count++
		}
	}
	return count
}
