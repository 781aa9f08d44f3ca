package limits

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"holdfast/scale/cluster"
)

// gRPC otherwise widens the window of a stream, and takes up to 16 MiB that its caller does not read.
var fixedWindow = grpc.WithStaticStreamWindowSize(64 << 10)

func (f *fixture) newClient(keyspace *cluster.Store) *clientv3.Client {
	client, err := keyspace.Client(keyspace.Addresses[f.entry])
	f.must(err)
	f.Cleanup(func() { client.Close() })
	return client
}

// Returns a connection that has answered a read. Unlike etcd's client, it repeats no call, and so hides no refusal.
func (f *fixture) connect(keyspace *cluster.Store, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	defaults := []grpc.DialOption{
		grpc.WithTransportCredentials(credentials.NewTLS(keyspace.TLS)),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		// TLS has a buffer already, and there are thousands of connections.
		grpc.WithReadBufferSize(0),
	}
	connection, err := grpc.NewClient("passthrough:///"+keyspace.Addresses[f.entry], append(defaults, options...)...)
	if err != nil {
		return nil, err
	}
	if _, err := shortRead(f.ctx, connection); err != nil {
		connection.Close()
		return nil, err
	}
	f.Cleanup(func() { connection.Close() })
	return connection, nil
}

func (f *fixture) mustConnect(keyspace *cluster.Store, options ...grpc.DialOption) *grpc.ClientConn {
	f.Helper()
	connection, err := f.connect(keyspace, options...)
	f.must(err)
	return connection
}

func shortRead(ctx context.Context, connection *grpc.ClientConn) (*pb.RangeResponse, error) {
	return pb.NewKVClient(connection).Range(ctx, &pb.RangeRequest{Key: []byte(bystanderKey)})
}

func writeAndRead(ctx context.Context, client *clientv3.Client) error {
	value := rand.Text()
	if _, err := client.Put(ctx, "probe", value); err != nil {
		return fmt.Errorf("a short write: %w", err)
	}
	response, err := client.Get(ctx, "probe")
	if err != nil {
		return fmt.Errorf("a short read: %w", err)
	}
	if len(response.Kvs) != 1 || string(response.Kvs[0].Value) != value {
		return errors.New("a read must return what was written before it")
	}
	return nil
}
