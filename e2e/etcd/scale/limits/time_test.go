package limits

import (
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const (
	waitMax = 7 * time.Second
	readMax = 20 * time.Second
)

// A transaction that writes reads for as long as it may. One put after the other waits behind it: two are given up after
// 7 s each, and the third succeeds after the remaining 6 s.
func testTime(f *fixture) {
	f.fill("keys/", 100_000, shortKeyBytes, 8)
	byValue := clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)
	scan := []clientv3.Op{clientv3.OpGet("keys/", clientv3.WithPrefix(), clientv3.WithLimit(1), byValue)}
	slowClient := f.newClient(f.keyspace)
	scanAndPut := func(scans int) (any, error) {
		operations := append(puts("result/", 1), slices.Repeat(scan, scans)...)
		return slowClient.Txn(f.ctx).Then(spread(operations, operationsMax/2)...).Commit()
	}
	var readTime time.Duration
	outcome := make(chan error, 1)
	go func() {
		start := time.Now()
		// 400 million values, which no machine reads within the limit.
		_, err := scanAndPut(4000)
		readTime = time.Since(start)
		outcome <- err
	}()

	var timeouts int
	var longestSuccess time.Duration
	for len(outcome) == 0 {
		start := time.Now()
		_, err := f.kv.Put(f.ctx, &pb.PutRequest{Key: []byte("waiting")})
		if err == nil {
			longestSuccess = max(longestSuccess, time.Since(start))
			continue
		}
		f.failedWith(err, codes.Unavailable, "request timed out")
		f.took("the put that was given up", time.Since(start), waitMax)
		timeouts++
	}
	f.failedWith(<-outcome, codes.InvalidArgument, "fewer keys at once")
	f.took("the transaction that was given up", readTime, readMax)
	f.Logf("%d puts were given up, and one succeeded after %.1f s", timeouts, longestSuccess.Seconds())
	if timeouts == 0 || longestSuccess < waitMax/2 {
		f.Error("one put must be given up, and one must succeed after a long wait")
	}
	f.expectKeys("result/", 0)
	f.ok(scanAndPut(2))
	f.expectKeys("result/", 1)
}
