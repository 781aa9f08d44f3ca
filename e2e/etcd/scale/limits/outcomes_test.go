package limits

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
)

// How the requests of a greedy load have ended.
type outcomes struct {
	mutex  sync.Mutex
	counts map[outcome]int
}

type outcome struct {
	kind string
	text string
	// The load stays below all other limits, so a refusal shows that memory was short.
	isRefusal bool
	isWrong   bool
}

func (o *outcomes) add(kind string, err error) {
	result := outcome{kind: kind, text: fmt.Sprint(err)}
	switch {
	case err == nil:
		result.text = "served"
	case errors.Is(err, rpctypes.ErrGRPCNoSpace), errors.Is(err, rpctypes.ErrGRPCTimeout):
	case codeOf(err) == codes.ResourceExhausted, errors.Is(err, errWatcherRefused):
		result.isRefusal = true
	case codeOf(err) == codes.Unavailable && strings.Contains(result.text, "short of memory"):
		// A stream has to be opened again, or a response was dropped.
		result.isRefusal = true
	case codeOf(err) == codes.Unavailable && (kind == connectionKind || kind == unreadKind):
		result.text = "closed by the server"
	default:
		result.isWrong = true
	}
	o.mutex.Lock()
	defer o.mutex.Unlock()
	o.counts[result]++
}

// The load must have stopped.
func (o *outcomes) check(t *testing.T) {
	var lines []string
	hasRefusal := false
	for result, count := range o.counts {
		lines = append(lines, fmt.Sprintf("%s, %d times: %s", result.kind, count, result.text))
		hasRefusal = hasRefusal || result.isRefusal
		if result.isWrong {
			t.Errorf("%s: must be served or refused, but failed with: %s", result.kind, result.text)
		}
	}
	slices.Sort(lines)
	t.Log(strings.Join(lines, "\n"))
	if !hasRefusal {
		t.Error("the load must reach the limit, but nothing was refused")
	}
}
