// Package run repeats a function: in parallel, or until it succeeds.
package run

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	retryInterval = 100 * time.Millisecond
	// Far more than any start or take-over needs on a busy machine.
	waitMax = 3 * time.Minute
)

// Each calls work for each index in [0, count). It begins no further call after an error, and returns the first one.
func Each(count, workers int, work func(index int) error) error {
	var started atomic.Int64
	var firstError atomic.Pointer[error]
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for firstError.Load() == nil {
				index := int(started.Add(1)) - 1
				if index >= count {
					return
				}
				if err := work(index); err != nil {
					firstError.CompareAndSwap(nil, new(fmt.Errorf("%d of %d: %w", index+1, count, err)))
				}
			}
		})
	}
	group.Wait()
	if err := firstError.Load(); err != nil {
		return *err
	}
	return nil
}

// Until repeats attempt until it succeeds. If it gives up, it names the goal and the last error.
func Until(ctx context.Context, goal string, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, waitMax)
	defer cancel()
	for {
		err := attempt(ctx)
		if err == nil {
			return nil
		}
		if cause := Sleep(ctx, retryInterval); cause != nil {
			return fmt.Errorf("wait for %s: %w; the last attempt: %w", goal, cause, err)
		}
	}
}

// Sleep returns early, with the cause, if the context ends.
func Sleep(ctx context.Context, duration time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return context.Cause(ctx)
}
