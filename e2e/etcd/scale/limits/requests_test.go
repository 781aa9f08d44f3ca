package limits

import (
	"bytes"
	"crypto/rand"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

const (
	requestBytesMax     = 3 << 19
	operationsMax       = 128
	nestedOperationsMax = 16_384
	changesBytesMax     = 64 << 20
	deletedKeysMax      = 250_000
	deletedKeyBytes     = 50
	shortKeyBytes       = 16
)

func testRequest(f *fixture) {
	putOfSize := func(requestBytes int) *pb.PutRequest {
		request := &pb.PutRequest{Key: []byte("long"), Value: make([]byte, requestBytes)}
		request.Value = request.Value[proto.Size(request)-requestBytes:]
		rand.Read(request.Value)
		f.equal("bytes of the request", proto.Size(request), requestBytes)
		return request
	}
	longestPut := putOfSize(requestBytesMax)
	f.ok(f.kv.Put(f.ctx, longestPut))
	f.refused(codes.InvalidArgument, "request is too large", func() (any, error) {
		return f.kv.Put(f.ctx, putOfSize(requestBytesMax+1))
	})
	response, err := f.client.Get(f.ctx, "long")
	f.must(err)
	if len(response.Kvs) != 1 || !bytes.Equal(response.Kvs[0].Value, longestPut.Value) {
		f.Fatal("the key must have the value of the accepted request")
	}
}

func testOperations(f *fixture) {
	isFirstRun := []clientv3.Cmp{clientv3.Compare(clientv3.Version(numberedKey("then/", 0, shortKeyBytes)), "=", 0)}
	commit := func(conditions, successes, failures int) (any, error) {
		txn := f.client.Txn(f.ctx).If(slices.Repeat(isFirstRun, conditions)...)
		return txn.Then(puts("then/", successes)...).Else(puts("else/", failures)...).Commit()
	}
	const text = "too many operations"
	f.refused(codes.InvalidArgument, text, func() (any, error) { return commit(operationsMax+1, 1, 1) })
	f.refused(codes.InvalidArgument, text, func() (any, error) { return commit(1, operationsMax+1, 1) })
	f.refused(codes.InvalidArgument, text, func() (any, error) { return commit(1, 1, operationsMax+1) })
	for _, branch := range []string{"then/", "else/"} {
		f.expectKeys(branch, 0)
		f.ok(commit(operationsMax, operationsMax, operationsMax))
		f.expectKeys(branch, operationsMax)
	}
}

func testNesting(f *fixture) {
	// 16 transactions with 16 transactions each, which count as operations too.
	const width = 16
	const transactions = width + width*width
	commit := func(operations int) (any, error) {
		innerTxns := spread(puts("nested/", operations-transactions), width*width)
		return f.client.Txn(f.ctx).Then(spread(innerTxns, width)...).Commit()
	}
	f.refused(codes.InvalidArgument, "too many operations", func() (any, error) { return commit(nestedOperationsMax + 1) })
	f.expectKeys("nested/", 0)
	f.ok(commit(nestedOperationsMax))
	f.expectKeys("nested/", nestedOperationsMax-transactions)
}

func testChanges(f *fixture) {
	// A put that keeps the value writes it again. The rest of each MiB is for the rows around the value.
	const valuesMax = changesBytesMax >> 20
	f.fill("long/", valuesMax+1, shortKeyBytes, 1<<20-512)
	rewrite := func(count int) (any, error) {
		return f.client.Txn(f.ctx).Then(puts("long/", count, clientv3.WithIgnoreValue())...).Commit()
	}
	f.refused(codes.ResourceExhausted, "changes too many keys", func() (any, error) { return rewrite(valuesMax + 1) })
	f.ok(rewrite(valuesMax))

	// The guide says "about", which is taken as a tenth.
	const keyCount = deletedKeysMax * 11 / 10
	f.fill("short/", keyCount, deletedKeyBytes, 8)
	deleteAll := func() (any, error) { return f.client.Delete(f.ctx, "short/", clientv3.WithPrefix()) }
	f.refused(codes.ResourceExhausted, "delete the range in parts", deleteAll)
	f.expectKeys("short/", keyCount)

	stream, err := watchPrefixes(f.ctx, f.mustConnect(f.keyspace), 0, "short/")
	f.must(err)
	f.ok(f.client.Delete(f.ctx, "short/", clientv3.WithRange(numberedKey("short/", deletedKeysMax, deletedKeyBytes))))
	f.expectKeys("short/", keyCount-deletedKeysMax)
	response, err := stream.Recv()
	f.must(err)
	f.equal("events of the deletion", len(response.Events), deletedKeysMax)
	f.ok(deleteAll())
	f.expectKeys("short/", 0)
}

func (f *fixture) expectKeys(prefix string, count int) {
	f.Helper()
	response, err := f.client.Get(f.ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	f.must(err)
	f.equal("keys below "+prefix, int(response.Count), count)
}

func puts(prefix string, count int, options ...clientv3.OpOption) []clientv3.Op {
	var operations []clientv3.Op
	for index := range count {
		operations = append(operations, clientv3.OpPut(numberedKey(prefix, index, shortKeyBytes), "", options...))
	}
	return operations
}

// Divides the operations evenly among this many transactions.
func spread(operations []clientv3.Op, count int) []clientv3.Op {
	var transactions []clientv3.Op
	for index := range count {
		part := operations[index*len(operations)/count : (index+1)*len(operations)/count]
		transactions = append(transactions, clientv3.OpTxn(nil, part, nil))
	}
	return transactions
}
