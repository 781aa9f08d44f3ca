package limits

import (
	"context"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

const (
	memoryBytesDefault = 1 << 30
	memoryBytesMin     = 256 << 20
	unreadMax          = 30 * time.Second
	// The floods of puts fill their keyspaces, so this bounds the data of the test.
	greedySize     = "128Mi"
	blobPrefix     = "blobs/"
	blobValueBytes = 1_400_000
)

// Greedy clients in three keyspaces of one holder ask for several times its memory, until one is cut off.
func testMemory(f *fixture) {
	keyspaces := []*cluster.Store{f.keyspace, f.createAtHolder("second", greedySize), f.createAtHolder("third", greedySize)}
	for _, keyspace := range keyspaces[1:] {
		f.startBystander(keyspace)
	}
	// A range of all is a sixteenth of the memory, so a server that has nothing else to do must answer it.
	blobCount := f.serverMemoryBytes() / 16 / blobValueBytes
	blob := strings.Repeat("v", blobValueBytes)
	neighbour := f.newClient(f.neighbour)
	load := newGreedyLoad(f)
	defer load.stop()
	for _, keyspace := range keyspaces {
		f.must(cluster.Fill(f.ctx, f.newClient(keyspace), blobCount, func(index int) (string, string) {
			return numberedKey(blobPrefix, index, shortKeyBytes), blob
		}))
		load.prepare(keyspace)
	}

	start := time.Now()
	load.start()
	var longestProbe time.Duration
	for load.cutOffCount.Load() == 0 && time.Since(start) < 3*unreadMax {
		probeStart := time.Now()
		if err := writeAndRead(f.ctx, neighbour); err != nil {
			f.Errorf("the keyspace without greedy clients must be served: %v", err)
		}
		longestProbe = max(longestProbe, time.Since(probeStart))
		f.must(run.Sleep(f.ctx, 250*time.Millisecond))
	}
	elapsed := time.Since(start)
	load.stop()
	f.Logf("in %.1f s, the neighbour's longest write and read took %.1f s", elapsed.Seconds(), longestProbe.Seconds())
	if load.cutOffCount.Load() == 0 || elapsed < unreadMax {
		f.Errorf("a client that reads nothing must be cut off, but not before %v", unreadMax)
	}
	load.outcomes.check(f.T)

	for _, keyspace := range keyspaces {
		f.equal("holder after the load", f.holderOf(keyspace), f.holder)
		f.expectRecovery(f.newClient(keyspace), blobCount, blob)
	}
}

// Everything that was refused works again when the greedy clients have gone.
func (f *fixture) expectRecovery(client *clientv3.Client, blobCount int, blob string) {
	var blobs *clientv3.GetResponse
	f.must(run.Until(f.ctx, "memory for a long response", func(ctx context.Context) (err error) {
		blobs, err = client.Get(ctx, blobPrefix, clientv3.WithPrefix())
		return err
	}))
	f.equal("keys of the long response", len(blobs.Kvs), blobCount)
	f.ok(client.Compact(f.ctx, blobs.Header.Revision, clientv3.WithCompactPhysical()))
	lease, err := client.Grant(f.ctx, longLeaseSeconds)
	f.must(err)
	stream, err := watchPrefixes(f.ctx, client.ActiveConnection(), 0, "later")
	f.must(err)
	f.ok(client.Put(f.ctx, "later", blob, clientv3.WithLease(lease.ID)))
	f.must(stream.expectEvents("later"))
}
