package limits

import (
	"context"
	"errors"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

var errWatcherRefused = errors.New("the watcher was refused")

// One call of Watch. Unlike etcd's client, it reads only when it is told to, and never resumes.
type watchStream struct {
	pb.Watch_WatchClient
}

// Opens a stream with a watcher for each prefix. Their identifiers count from 0. The revision 0 means the next one.
func watchPrefixes(ctx context.Context, connection *grpc.ClientConn, revision int64, prefixes ...string) (watchStream, error) {
	stream, err := pb.NewWatchClient(connection).Watch(ctx)
	if err != nil {
		return watchStream{}, err
	}
	for _, prefix := range prefixes {
		end := clientv3.GetPrefixRangeEnd(prefix)
		creation := &pb.WatchCreateRequest{Key: []byte(prefix), RangeEnd: []byte(end), StartRevision: revision}
		err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: creation}})
		// After EOF, Recv has the reason.
		if err != nil && err != io.EOF {
			return watchStream{}, err
		}
	}
	for range prefixes {
		response, err := stream.Recv()
		if err != nil {
			return watchStream{}, err
		}
		if response.Canceled || !response.Created {
			return watchStream{}, fmt.Errorf("%w: %s", errWatcherRefused, response.CancelReason)
		}
	}
	return watchStream{stream}, nil
}

// Checks that each watcher gets one event, for the key at the index of its identifier.
func (s watchStream) expectEvents(keys ...string) error {
	isServed := make([]bool, len(keys))
	for range keys {
		response, err := s.Recv()
		if err != nil {
			return err
		}
		id := int(response.WatchId)
		isAwaited := id >= 0 && id < len(keys) && !isServed[id]
		if !isAwaited || len(response.Events) != 1 || string(response.Events[0].Kv.Key) != keys[id] {
			return fmt.Errorf("a watcher must get its own event once, but the response is: %.500s", response)
		}
		isServed[id] = true
	}
	return nil
}

func (s watchStream) cancelWatcher(id int64) error {
	cancellation := &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}
	if err := s.Send(&pb.WatchRequest{RequestUnion: cancellation}); err != nil {
		return err
	}
	response, err := s.Recv()
	if err == nil && !response.Canceled {
		return fmt.Errorf("the watcher must be cancelled, but the response is: %.500s", response)
	}
	return err
}
