package limits

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"holdfast/scale/run"
)

const (
	snapshotUnreadMax = 30 * time.Second
	// Far more than the buffers between the holder and the client take.
	snapshotMiB = 32
)

// A snapshot of which the first part was read.
type download struct {
	stream  pb.Maintenance_SnapshotClient
	content []byte
}

func testSnapshots(f *fixture) {
	f.fill("long/", snapshotMiB, shortKeyBytes, 1<<20)
	maintenance := pb.NewMaintenanceClient(f.mustConnect(f.keyspace, fixedWindow))
	begin := func() (download, error) {
		stream, err := maintenance.Snapshot(f.ctx, &pb.SnapshotRequest{})
		if err != nil {
			return download{}, err
		}
		part, err := stream.Recv()
		return download{stream: stream, content: part.GetBlob()}, err
	}

	slowDownload, err := begin()
	f.must(err)
	start := time.Now()
	_, err = begin()
	f.failedWith(err, codes.ResourceExhausted, "another snapshot")
	f.took("the second snapshot's wait for its turn", time.Since(start), waitMax)
	f.must(writeAndRead(f.ctx, f.client))
	f.must(run.Sleep(f.ctx, snapshotUnreadMax-slack-time.Since(start)))
	f.must(slowDownload.finish())

	start = time.Now()
	stalledDownload, err := begin()
	f.must(err)
	var nextDownload download
	f.eventually("the end of the unread snapshot", func() (err error) {
		nextDownload, err = begin()
		return err
	})
	f.took("cutting off the unread snapshot", time.Since(start), snapshotUnreadMax)
	f.must(nextDownload.finish())
	f.failedWith(stalledDownload.finish(), codes.Unavailable, "timed out")
}

func (d *download) finish() error {
	for {
		part, err := d.stream.Recv()
		if err == io.EOF {
			break
		}
		if err != nil {
			return err
		}
		d.content = append(d.content, part.Blob...)
	}
	if len(d.content) < snapshotMiB<<20 {
		return errors.New("the snapshot must have all values")
	}
	checksum := sha256.Sum256(d.content[:len(d.content)-sha256.Size])
	if !bytes.HasSuffix(d.content, checksum[:]) {
		return errors.New("the snapshot must end with its checksum")
	}
	return nil
}
