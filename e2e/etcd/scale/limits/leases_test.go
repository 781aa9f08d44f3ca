package limits

import (
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"holdfast/scale/run"
)

const (
	leasesMax       = 1_000_000
	leaseSecondsMin = 2
	leaseSecondsMax = 9_000_000_000
	// It outlasts every test.
	longLeaseSeconds = 3600
)

func testLeases(f *fixture) {
	leases := pb.NewLeaseClient(f.client.ActiveConnection())
	request := &pb.LeaseGrantRequest{TTL: longLeaseSeconds}
	ids := make([]int64, leasesMax-bystanderLeases)
	f.logCost("lease", len(ids), func() {
		f.must(run.Each(len(ids), 512, func(index int) error {
			response, err := leases.LeaseGrant(f.ctx, request)
			ids[index] = response.GetID()
			return err
		}))
	})
	grant := func() (any, error) { return leases.LeaseGrant(f.ctx, request) }
	f.refused(codes.ResourceExhausted, "too many leases", grant)

	f.killHolder()
	f.renewAll(leases, ids)
	list, err := f.client.Leases(f.ctx)
	f.must(err)
	f.equal("leases after the take-over", len(list.Leases), leasesMax)
	f.refused(codes.ResourceExhausted, "too many leases", grant)
	f.ok(f.client.Revoke(f.ctx, clientv3.LeaseID(ids[0])))
	f.ok(grant())
}

func (f *fixture) renewAll(leases pb.LeaseClient, ids []int64) {
	start := time.Now()
	stream, err := leases.LeaseKeepAlive(f.ctx)
	f.must(err)
	// The responses to one batch fit the window of the stream.
	for batch := range slices.Chunk(ids, 1000) {
		for _, id := range batch {
			f.must(stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		}
		for _, id := range batch {
			response, err := stream.Recv()
			if err != nil || response.ID != id || response.TTL != longLeaseSeconds {
				f.Fatalf("lease %d must be renewed, but the response is %v, and the error %v", id, response, err)
			}
		}
	}
	f.Logf("renewed all in %.1f s", time.Since(start).Seconds())
}

func testTTL(f *fixture) {
	longestLease, err := f.client.Grant(f.ctx, leaseSecondsMax)
	f.must(err)
	f.ok(f.client.Put(f.ctx, "lasting", "", clientv3.WithLease(longestLease.ID)))
	f.refused(codes.OutOfRange, "too large lease TTL", func() (any, error) { return f.client.Grant(f.ctx, leaseSecondsMax+1) })
	f.killHolder()

	stream, err := watchPrefixes(f.ctx, f.client.ActiveConnection(), 0, "brief")
	f.must(err)
	for _, seconds := range []int64{leaseSecondsMin, leaseSecondsMin - 1} {
		start := time.Now()
		lease, err := f.client.Grant(f.ctx, seconds)
		f.must(err)
		f.equal("granted seconds", int(lease.TTL), leaseSecondsMin)
		f.ok(f.client.Put(f.ctx, "brief", "", clientv3.WithLease(lease.ID)))
		// The put, and then the deletion.
		f.must(stream.expectEvents("brief"))
		f.must(stream.expectEvents("brief"))
		f.took("the shortest lease", time.Since(start), leaseSecondsMin*time.Second)
		f.expectKeys("brief", 0)
	}

	remainder, err := f.client.TimeToLive(f.ctx, longestLease.ID)
	f.must(err)
	if remainder.TTL < leaseSecondsMax-int64(testWithin.Seconds()) {
		f.Errorf("the longest lease has only %d s left", remainder.TTL)
	}
	renewal, err := f.client.KeepAliveOnce(f.ctx, longestLease.ID)
	f.must(err)
	f.equal("renewed seconds", int(renewal.TTL), leaseSecondsMax)
	f.expectKeys("lasting", 1)
}
