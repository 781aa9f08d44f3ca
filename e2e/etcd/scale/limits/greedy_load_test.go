package limits

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

const (
	// A client that is refused waits, so that the test is short of memory and not of processors.
	refusalBackoff = 2 * time.Second
	connectionKind = "connection"
	unreadKind     = "unread stream"
)

// Clients that take as much of a server's memory as they get.
type greedyLoad struct {
	f        *fixture
	ctx      context.Context
	cancel   context.CancelFunc
	workers  []func()
	group    sync.WaitGroup
	outcomes outcomes
	// Connections with unread streams that the server has closed.
	cutOffCount atomic.Int64
}

func newGreedyLoad(f *fixture) *greedyLoad {
	ctx, cancel := context.WithCancel(f.ctx)
	return &greedyLoad{f: f, ctx: ctx, cancel: cancel, outcomes: outcomes{counts: map[outcome]int{}}}
}

// Connects the clients of one keyspace, while memory is not short yet.
func (l *greedyLoad) prepare(keyspace *cluster.Store) {
	for range 4 {
		l.prepareUnreadStreams(l.connect(keyspace, fixedWindow))
	}
	allBlobs := &pb.RangeRequest{Key: []byte(blobPrefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(blobPrefix))}
	for range 3 {
		kv := pb.NewKVClient(l.connect(keyspace))
		l.add("long range", 2, 20, func() (any, error) { return kv.Range(l.ctx, allBlobs) })
	}
	longPut := &pb.PutRequest{Key: []byte("flood"), Value: make([]byte, blobValueBytes)}
	for range 8 {
		kv := pb.NewKVClient(l.connect(keyspace))
		l.add("long put", 16, 10, func() (any, error) { return kv.Put(l.ctx, longPut) })
	}
	connection := l.connect(keyspace)
	watcherCount := 0
	l.add("500 watchers", 1, 200, func() (any, error) {
		var prefixes []string
		for range 500 {
			prefixes = append(prefixes, numberedKey("idle/", watcherCount, 128))
			watcherCount++
		}
		return watchPrefixes(l.ctx, connection, 0, prefixes...)
	})
	leases := pb.NewLeaseClient(l.connect(keyspace))
	l.add("lease", 16, 500, func() (any, error) { return leases.LeaseGrant(l.ctx, &pb.LeaseGrantRequest{TTL: longLeaseSeconds}) })
	l.add(connectionKind, 30, 50, func() (any, error) {
		connection, err := l.f.connect(keyspace)
		if err == nil {
			l.closeAtStop(connection)
		}
		return connection, err
	})
}

func (l *greedyLoad) start() {
	for _, worker := range l.workers {
		l.group.Go(worker)
	}
}

func (l *greedyLoad) stop() {
	l.cancel()
	l.group.Wait()
}

// Each stream asks for the history of all blobs.
func (l *greedyLoad) prepareUnreadStreams(connection *grpc.ClientConn) {
	l.add(unreadKind, 100, 1, func() (any, error) { return watchPrefixes(l.ctx, connection, 1, blobPrefix) })
	l.workers = append(l.workers, func() {
		if connection.WaitForStateChange(l.ctx, connectivity.Ready) && l.ctx.Err() == nil {
			l.cutOffCount.Add(1)
		}
	})
}

// Adds workers, each of which makes the request this many times.
func (l *greedyLoad) add(kind string, workers, repeats int, request func() (any, error)) {
	for range workers {
		l.workers = append(l.workers, func() {
			for range repeats {
				_, err := request()
				if l.ctx.Err() != nil {
					return
				}
				l.outcomes.add(kind, err)
				if err != nil && run.Sleep(l.ctx, refusalBackoff) != nil {
					return
				}
			}
		})
	}
}

func (l *greedyLoad) connect(keyspace *cluster.Store, options ...grpc.DialOption) *grpc.ClientConn {
	connection := l.f.mustConnect(keyspace, options...)
	l.closeAtStop(connection)
	return connection
}

func (l *greedyLoad) closeAtStop(connection *grpc.ClientConn) {
	context.AfterFunc(l.ctx, func() { connection.Close() })
}
