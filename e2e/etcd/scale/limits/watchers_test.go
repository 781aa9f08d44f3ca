package limits

import (
	"google.golang.org/grpc/codes"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

const (
	watchersMax     = 250_000
	watchedBytesMax = 64 << 20
)

func testWatchers(f *fixture) {
	// These leave 106 KiB of the keys unused, so it is their number that refuses a further one.
	testFullOfWatchers(f, "many/", watchersMax, 500)
	// These have exactly the bytes of the limit.
	testFullOfWatchers(f, "long/", 8192, 64)
}

// Each watcher has a prefix of its own, as long as the limit allows. Both ends of its range count.
func testFullOfWatchers(f *fixture, prefix string, count, streamWatchers int) {
	keyBytes := watchedBytesMax / count / 2
	keysOf := func(stream int) []string {
		var keys []string
		for index := range streamWatchers {
			keys = append(keys, numberedKey(prefix, stream*streamWatchers+index, keyBytes))
		}
		return keys
	}
	connection := f.mustConnect(f.keyspace)
	streams := make([]watchStream, count/streamWatchers)
	create := func() {
		f.must(run.Each(len(streams), 4, func(index int) (err error) {
			streams[index], err = watchPrefixes(f.ctx, connection, 0, keysOf(index)...)
			return err
		}))
	}
	// A later round uses the memory that the first has freed.
	if count == watchersMax {
		f.logCost("watcher", count, create)
	} else {
		create()
	}
	f.refused(codes.Unknown, "too many watchers", func() (any, error) { return watchPrefixes(f.ctx, connection, 0, "x") })

	f.fill(prefix, count, keyBytes, 0)
	f.must(run.Each(len(streams), len(streams), func(index int) error { return streams[index].expectEvents(keysOf(index)...) }))

	f.must(streams[0].cancelWatcher(0))
	stream, err := watchPrefixes(f.ctx, connection, 0, "x")
	f.must(err)
	f.ok(f.client.Put(f.ctx, "x", ""))
	f.must(stream.expectEvents("x"))
	connection.Close()
	f.waitForNoWatchers()
}

func (f *fixture) waitForNoWatchers() {
	f.Helper()
	f.waitForStatus("the end of all watchers", func(status cluster.KeyspaceStatus) bool { return status.Watchers == 0 })
}
