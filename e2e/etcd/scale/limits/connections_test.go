package limits

import (
	"context"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

const (
	connectionsMax        = 8192
	addressConnectionsMax = 16
	allConnectionsMax     = 12_000
	// Those of the bystander and of the fixture's client.
	fixtureConnections = 2
)

// A connection with a watcher. gRPC would replace a closed connection unnoticed, but not its stream.
type watchingConnection struct {
	connection *grpc.ClientConn
	stream     watchStream
}

func testConnections(f *fixture) {
	f.waitForStatus("the end of the setup's connections", func(status cluster.KeyspaceStatus) bool {
		return status.Connections == fixtureConnections
	})
	var clients []watchingConnection
	f.logCost("connection with one watcher", connectionsMax-fixtureConnections, func() {
		clients = f.connectMany(0, connectionsMax-fixtureConnections)
	})
	f.connectionIsRefused(0)
	clients = append(clients, f.connectMany(1, addressConnectionsMax)...)
	f.connectionIsRefused(1)

	source := 2
	for ; fixtureConnections+len(clients) < allConnectionsMax; source++ {
		missingCount := allConnectionsMax - fixtureConnections - len(clients)
		clients = append(clients, f.connectMany(source, min(addressConnectionsMax, missingCount))...)
	}
	f.connectionIsRefused(source)
	f.mustConnect(f.neighbour, fromSource(0))

	f.ok(f.client.Put(f.ctx, "signal", ""))
	for _, client := range clients {
		f.must(client.stream.expectEvents("signal"))
	}
	for _, client := range clients[connectionsMax-fixtureConnections-1:] {
		client.connection.Close()
	}
	f.eventually("room for a connection", func() error {
		_, err := f.connect(f.keyspace, fromSource(0))
		return err
	})
}

func (f *fixture) connectMany(source, count int) []watchingConnection {
	f.Helper()
	clients := make([]watchingConnection, count)
	f.must(run.Each(count, 16, func(index int) error {
		connection, err := f.connect(f.keyspace, fromSource(source))
		if err != nil {
			return err
		}
		stream, err := watchPrefixes(f.ctx, connection, 0, "signal")
		clients[index] = watchingConnection{connection: connection, stream: stream}
		return err
	}))
	return clients
}

// The server closes such a connection before TLS, so it cannot give a reason.
func (f *fixture) connectionIsRefused(source int) {
	f.Helper()
	f.refused(codes.Unavailable, "handshake failed", func() (any, error) { return f.connect(f.keyspace, fromSource(source)) })
}

// Each source is another address on loopback. The first is 127.0.0.1.
func fromSource(source int) grpc.DialOption {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, byte(source>>8), byte(source), 1)}}
	if source == 0 {
		// A bound socket could not use the ports that an earlier test has left in TIME_WAIT.
		dialer.LocalAddr = nil
	}
	return grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", address)
	})
}
