package limits

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"holdfast/scale/run"
)

const (
	callsMax           = 65_536
	connectionCallsMax = 8192
)

// Each call is a stream with one watcher. The bystander's renewals do not count.
func testCalls(f *fixture) {
	lease, err := f.client.Grant(f.ctx, longLeaseSeconds)
	f.must(err)
	var connections []*grpc.ClientConn
	for range callsMax / connectionCallsMax {
		connections = append(connections, f.mustConnect(f.keyspace))
	}
	firstCall, endFirstCall := context.WithCancel(f.ctx)
	defer endFirstCall()
	f.ok(watchPrefixes(firstCall, connections[0], 0, "signal"))
	streams := make([]watchStream, callsMax-1)
	f.logCost("call with one watcher", len(streams), func() {
		f.must(run.Each(len(streams), 128, func(index int) (err error) {
			streams[index], err = watchPrefixes(f.ctx, connections[(index+1)/connectionCallsMax], 0, "signal")
			return err
		}))
	})

	f.refused(codes.ResourceExhausted, "too many requests", func() (any, error) {
		return shortRead(f.ctx, f.client.ActiveConnection())
	})
	// On a full connection, HTTP/2 makes the client wait. A call that reached the server would be refused as above.
	waitingCall, cancel := context.WithTimeout(f.ctx, 2*time.Second)
	defer cancel()
	_, err = shortRead(waitingCall, connections[0])
	f.failedWith(err, codes.DeadlineExceeded, "")
	f.ok(f.client.KeepAliveOnce(f.ctx, lease.ID))
	f.mustConnect(f.neighbour)

	endFirstCall()
	f.eventually("room for a read on the full connection", func() error {
		_, err := shortRead(f.ctx, connections[0])
		return err
	})
	f.eventually("room for a put", func() error {
		_, err := f.client.Put(f.ctx, "signal", "")
		return err
	})
	for _, stream := range streams {
		f.must(stream.expectEvents("signal"))
	}
	for _, connection := range connections {
		connection.Close()
	}
	f.waitForNoWatchers()
}
