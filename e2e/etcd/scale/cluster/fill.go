package cluster

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/run"
)

const (
	batchPutsMax  = 128
	batchBytesMax = 1 << 20
	fillWorkers   = 4
)

// Fill puts the entries [0, count), many in each transaction. All must have about the size of the first.
func Fill(ctx context.Context, client *clientv3.Client, count int, entry func(index int) (key, value string)) error {
	key, value := entry(0)
	batchPuts := min(batchPutsMax, max(1, batchBytesMax/(len(key)+len(value))))
	return run.Each((count+batchPuts-1)/batchPuts, fillWorkers, func(batch int) error {
		var puts []clientv3.Op
		for index := batch * batchPuts; index < min(count, (batch+1)*batchPuts); index++ {
			puts = append(puts, clientv3.OpPut(entry(index)))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		return err
	})
}
