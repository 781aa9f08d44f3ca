package limits

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
)

const testWithin = 10 * time.Minute

type setup struct {
	name           string
	entersAtHolder bool
	// Of the keyspace. The default has room for every test.
	size string
	// Of each server. Zero leaves the choice to the server.
	memoryBytes int
}

// One test with its own cluster. When the test ends, the fixture checks the bystanders and the servers' memory.
type fixture struct {
	*testing.T
	setup
	ctx      context.Context
	holdfast *cluster.Holdfast
	keyspace *cluster.Store
	// A second keyspace with the same holder.
	neighbour *cluster.Store
	// Indexes in the addresses of any keyspace: the holder, and the server to which all clients connect.
	holder int
	entry  int
	// The process of each server.
	pids   []int
	client *clientv3.Client
	// On the connection of the client, but without its retries and its limits.
	kv pb.KVClient
}

func newFixture(t *testing.T, setup setup) *fixture {
	ctx, cancel := context.WithTimeout(t.Context(), testWithin)
	t.Cleanup(cancel)
	f := &fixture{T: t, setup: setup, ctx: ctx}
	// The paths of t.TempDir are too long for the cluster's Unix sockets.
	dir, err := os.MkdirTemp("", "limits")
	f.must(err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	var variables []string
	if setup.memoryBytes != 0 {
		variables = append(variables, fmt.Sprintf("HOLDFAST_KEYSPACE_MEMORY=%dMiB", setup.memoryBytes>>20))
	}
	f.holdfast, err = cluster.StartHoldfast(ctx, dir, variables...)
	f.must(err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.holdfast.ServerLogs())
		}
		f.holdfast.Stop()
	})

	f.keyspace, err = f.holdfast.CreateKeyspace(ctx, "tested", cmp.Or(setup.size, "1Gi"))
	f.must(err)
	f.holder = f.holderOf(f.keyspace)
	f.entry = f.holder
	if !setup.entersAtHolder {
		f.entry = (f.holder + 1) % len(f.keyspace.Addresses)
	}
	for server := range f.keyspace.Addresses {
		f.pids = append(f.pids, f.pidOf(server))
	}
	t.Cleanup(func() {
		for server := range f.pids {
			f.checkPeakMemory(server)
		}
	})
	f.neighbour = f.createAtHolder("neighbour", "16Mi")
	f.startBystander(f.keyspace)
	f.startBystander(f.neighbour)
	f.client = f.newClient(f.keyspace)
	f.kv = pb.NewKVClient(f.client.ActiveConnection())
	f.must(writeAndRead(ctx, f.client))
	return f
}

func (f *fixture) holderOf(keyspace *cluster.Store) int {
	leader, err := keyspace.Leader(f.ctx)
	f.must(err)
	return slices.Index(keyspace.Addresses, leader.Address)
}

// A new keyspace goes to the server that holds the fewest, so one of the next few goes to the holder.
func (f *fixture) createAtHolder(name, size string) *cluster.Store {
	for attempt := range 2 * len(f.pids) {
		keyspace, err := f.holdfast.CreateKeyspace(f.ctx, fmt.Sprintf("%s-%d", name, attempt), size)
		f.must(err)
		if f.holderOf(keyspace) == f.holder {
			return keyspace
		}
	}
	f.Fatal("no new keyspace went to the holder")
	return nil
}

// Puts the keys [0, count) of numberedKey.
func (f *fixture) fill(prefix string, count, keyBytes, valueBytes int) {
	f.Helper()
	value := strings.Repeat("v", valueBytes)
	f.must(cluster.Fill(f.ctx, f.client, count, func(index int) (string, string) {
		return numberedKey(prefix, index, keyBytes), value
	}))
}

func numberedKey(prefix string, index, keyBytes int) string {
	return fmt.Sprintf("%s%0*d", prefix, keyBytes-len(prefix), index)
}
