package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/scale/run"
)

const (
	writerCount  = 16
	listInterval = 250 * time.Millisecond
)

// The watchers, the writers and one lister, with what they have seen.
type load struct {
	api *api
	// Ends the run.
	fail context.CancelCauseFunc
	// The watchers begin after it.
	firstVersion int64
	watchers     []*watcher
	// By namespace.
	writes map[string]*history

	workers    sync.WaitGroup
	isStopping atomic.Bool
	cycleCount atomic.Int64
	retryCount atomic.Int64

	creates, updates, allWrites, gets, cacheLists, storageLists, eventDelays series
}

func newLoad(api *api, fail context.CancelCauseFunc) *load {
	return &load{api: api, fail: fail, writes: map[string]*history{}}
}

func (l *load) startWatchers(ctx context.Context) (err error) {
	for index := range *namespaceCount {
		name := namespaceOf(index)
		l.writes[name] = &history{}
		if err := l.api.call(ctx, http.MethodPost, "/api/v1/namespaces", &object{Metadata: metadata{Name: name}}, nil); err != nil {
			return err
		}
	}
	if l.firstVersion, err = l.api.presentVersion(ctx); err != nil {
		return err
	}
	for index := range *watcherCount {
		watcher := &watcher{namespace: namespaceOf(index)}
		body, err := watcher.open(ctx, l.api, l.firstVersion)
		if err != nil {
			return err
		}
		l.watchers = append(l.watchers, watcher)
		go func() { l.fail(watcher.read(body, &l.eventDelays)) }()
	}
	return nil
}

func (l *load) startWorkers(ctx context.Context) {
	l.isStopping.Store(false)
	writeTicks := time.Tick(time.Second / time.Duration(*cycleRate))
	for range writerCount {
		l.repeat(ctx, writeTicks, l.writeCycle)
	}
	l.repeat(ctx, time.Tick(listInterval), l.listCycle)
}

// Lets the workers finish their cycles, and checks that each watcher gets exactly the writes of its namespace, in order.
func (l *load) settle(ctx context.Context) error {
	l.isStopping.Store(true)
	l.workers.Wait()
	for _, watcher := range l.watchers {
		writes := l.writes[watcher.namespace].byVersion()
		var events []change
		err := run.Until(ctx, "the events of "+watcher.namespace, func(context.Context) error {
			events = watcher.events.byArrival()
			if len(events) < len(writes) && slices.Equal(events, writes[:len(events)]) {
				return fmt.Errorf("%d are missing", len(writes)-len(events))
			}
			return nil
		})
		if err != nil {
			return err
		}
		if !slices.Equal(events, writes) {
			return fmt.Errorf("the events of %s differ from its writes:\n%v\n%v", watcher.namespace, events, writes)
		}
	}
	return context.Cause(ctx)
}

func (l *load) repeat(ctx context.Context, ticks <-chan time.Time, cycle func(context.Context) error) {
	l.workers.Go(func() {
		for !l.isStopping.Load() {
			<-ticks
			if err := cycle(ctx); err != nil {
				l.fail(err)
				return
			}
		}
	})
}
