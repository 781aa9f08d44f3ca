package limits

import (
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
)

const (
	responseBytesMax = 256 << 20
	// What each key counts in a response beside its value: its own bytes, and 100.
	entryOverheadBytes = shortKeyBytes + 100
)

func testResponse(f *fixture) {
	testResponseOfLongValues(f)
	testResponseOfShortValues(f)
}

func testResponseOfLongValues(f *fixture) {
	const keysMax = responseBytesMax >> 20
	const valueBytes = 1<<20 - entryOverheadBytes
	f.fill("long/", keysMax+1, shortKeyBytes, valueBytes)
	readCount := 0
	checkNext := func(entries []*mvccpb.KeyValue) {
		for _, entry := range entries {
			if string(entry.Key) != numberedKey("long/", readCount, shortKeyBytes) || len(entry.Value) != valueBytes {
				f.Fatalf("key %d is wrong: %s with %d bytes", readCount, entry.Key, len(entry.Value))
			}
			readCount++
		}
	}
	f.refused(codes.ResourceExhausted, "read the range in pages", func() (any, error) {
		return f.client.Get(f.ctx, "long/", clientv3.WithPrefix())
	})

	toEnd := clientv3.WithRange(clientv3.GetPrefixRangeEnd("long/"))
	for _, pageKeys := range []int{keysMax, 1} {
		page, err := f.client.Get(f.ctx, numberedKey("long/", readCount, shortKeyBytes), toEnd, clientv3.WithLimit(keysMax))
		f.must(err)
		f.equal("keys of the page", len(page.Kvs), pageKeys)
		checkNext(page.Kvs)
	}

	readCount = 0
	parts, err := f.client.GetStream(f.ctx, "long/", toEnd)
	f.must(err)
	for part := range parts {
		f.must(part.Err())
		checkNext(part.Kvs)
	}
	f.equal("keys of the stream", readCount, keysMax+1)
}

// A million short entries take more memory than few long ones. A transaction returns the same keys many times.
func testResponseOfShortValues(f *fixture) {
	const entryBytes = 256
	const keysMax = responseBytesMax / operationsMax / entryBytes
	f.fill("short/", keysMax+1, shortKeyBytes, entryBytes-entryOverheadBytes)
	read := func(keys int64) (*clientv3.TxnResponse, error) {
		page := clientv3.OpGet("short/", clientv3.WithPrefix(), clientv3.WithLimit(keys))
		return f.client.Txn(f.ctx).Then(slices.Repeat([]clientv3.Op{page}, operationsMax)...).Commit()
	}
	response, err := read(keysMax)
	f.must(err)
	f.equal("ranges", len(response.Responses), operationsMax)
	for _, page := range response.Responses {
		f.equal("keys of a range", len(page.GetResponseRange().Kvs), keysMax)
	}
	f.refused(codes.ResourceExhausted, "response is too large", func() (any, error) { return read(keysMax + 1) })
}
