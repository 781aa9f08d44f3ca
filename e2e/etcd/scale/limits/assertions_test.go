package limits

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

// What a busy machine may add to any time. It is below waitMax, so a refusal after a wait does not pass as a quick one.
const slack = 5 * time.Second

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// Like must, for a call whose response does not matter.
func (f *fixture) ok(_ any, err error) {
	f.Helper()
	f.must(err)
}

func (f *fixture) equal(what string, actual, expected int) {
	f.Helper()
	if actual != expected {
		f.Fatalf("%s: %d, but must be %d", what, actual, expected)
	}
}

// Checks that a time is in [expected, expected + slack].
func (f *fixture) took(what string, actual, expected time.Duration) {
	f.Helper()
	if actual < expected || actual > expected+slack {
		f.Errorf("%s took %v, but must take %v to %v", what, actual, expected, expected+slack)
	}
}

func (f *fixture) failedWith(err error, code codes.Code, text string) {
	f.Helper()
	if codeOf(err) != code || !strings.Contains(err.Error(), text) {
		f.Fatalf("the request must fail with %v and %q, but its error is: %v", code, text, err)
	}
}

// Checks that the request is refused at once. Errors that do not come from gRPC have the code Unknown.
func (f *fixture) refused(code codes.Code, text string, request func() (any, error)) {
	f.Helper()
	start := time.Now()
	_, err := request()
	f.failedWith(err, code, text)
	f.took("the refusal", time.Since(start), 0)
}

func (f *fixture) eventually(goal string, attempt func() error) {
	f.Helper()
	f.must(run.Until(f.ctx, goal, func(context.Context) error { return attempt() }))
}

func (f *fixture) waitForStatus(goal string, isReached func(cluster.KeyspaceStatus) bool) {
	f.Helper()
	f.eventually(goal, func() error {
		status, err := f.holdfast.Status(f.ctx, f.keyspace.Name)
		if err == nil && !isReached(status) {
			return fmt.Errorf("the status is %+v", status)
		}
		return err
	})
}

func codeOf(err error) codes.Code {
	if etcdError, isKnown := errors.AsType[rpctypes.EtcdError](err); isKnown {
		return etcdError.Code()
	}
	return status.Code(err)
}
