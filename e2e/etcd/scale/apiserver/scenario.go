package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
	"holdfast/scale/run"
)

// The steps of one run. Each begins and ends with no write under way.
type scenario struct {
	store   *cluster.Store
	storage *clientv3.Client
	report  *cluster.Report
	load    *load
}

func (s *scenario) measureFullList(ctx context.Context) error {
	log.Print("listing all objects")
	list, err := s.load.api.listAll(ctx)
	if err != nil {
		return err
	}
	s.reportFullList("at the start", list)
	return nil
}

func (s *scenario) measureLatencies(ctx context.Context) error {
	log.Print("measuring latencies")
	start := time.Now()
	s.load.startWorkers(ctx)
	if err := run.Sleep(ctx, *steadyTime); err != nil {
		return err
	}
	if err := s.load.settle(ctx); err != nil {
		return err
	}
	addRow := func(name string, times *series) { s.report.Add("  "+name, "%s", summary(times.durationsSince(start))) }
	s.report.Add("without faults: median; p99 (samples)", "")
	addRow("create", &s.load.creates)
	addRow("update", &s.load.updates)
	addRow("get", &s.load.gets)
	addRow("list of a namespace from the cache", &s.load.cacheLists)
	addRow("list of a namespace from the storage", &s.load.storageLists)
	addRow("from sending a write to its event", &s.load.eventDelays)
	return s.report.AddLeaderMemory(ctx, s.store, "peak RSS of the leader")
}

func (s *scenario) disturb(ctx context.Context) error {
	if err := s.measureFault(ctx, "kill", s.store.KillLeader); err != nil {
		return err
	}
	return s.measureFault(ctx, fmt.Sprintf("stop for %v", *pauseTime), func(ctx context.Context) error {
		return s.store.PauseLeader(ctx, *pauseTime)
	})
}

func (s *scenario) measureFault(ctx context.Context, name string, fault func(context.Context) error) error {
	log.Printf("fault of the leader: %s", name)
	start := time.Now()
	s.load.startWorkers(ctx)
	for _, step := range []func(context.Context) error{s.waitForWrites, fault, s.waitForWrites, s.load.settle} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	writes := &s.load.allWrites
	s.report.Add(name+": longest pause of writes; of events", "%.2f; %.2f s",
		writes.longestPauseSince(start).Seconds(), s.load.eventDelays.longestPauseSince(start).Seconds())
	s.report.Add(name+": longest write", "%.2f s", slices.Max(writes.durationsSince(start)).Seconds())
	return nil
}

// Waits for as many cycles as two seconds have without a fault.
func (s *scenario) waitForWrites(ctx context.Context) error {
	start := time.Now()
	return run.Until(ctx, "further writes", func(context.Context) error {
		if count := len(s.load.gets.endedSince(start)); count < *cycleRate*2 {
			return fmt.Errorf("only %d cycles have ended", count)
		}
		return nil
	})
}

// The load goes on until kube-apiserver has compacted the version at which the watchers began.
func (s *scenario) waitForCompaction(ctx context.Context) error {
	log.Print("waiting for a compaction")
	s.load.startWorkers(ctx)
	for {
		_, err := s.storage.Get(ctx, storagePrefix, clientv3.WithRev(s.load.firstVersion))
		if errors.Is(err, rpctypes.ErrCompacted) {
			break
		}
		if err != nil {
			return err
		}
		if err := s.waitForWrites(ctx); err != nil {
			return err
		}
	}
	if _, err := s.load.api.listAt(ctx, mapsPath(namespaceOf(0)), s.load.firstVersion); statusOf(err) != http.StatusGone {
		return fmt.Errorf("a list at a compacted version must fail with status 410, but its error is: %v", err)
	}
	return s.load.settle(ctx)
}

// The storage must have all preloaded objects, and each other one at the version of its last write.
func (s *scenario) verify(ctx context.Context) error {
	log.Print("comparing the storage with the writes")
	list, err := s.load.api.listAll(ctx)
	if err != nil {
		return err
	}
	s.reportFullList("at the end", list)
	writtenVersions := map[string]int64{}
	for namespace, writes := range s.load.writes {
		for _, write := range writes.byArrival() {
			writtenVersions[storageKey(namespace, write.name)] = write.version
		}
	}
	if !maps.Equal(list.versions, writtenVersions) {
		return fmt.Errorf("the versions of the %d written objects differ from those of the %d stored ones",
			len(writtenVersions), len(list.versions))
	}
	s.report.Add("requests that were repeated", "%d", s.load.retryCount.Load())
	s.report.Add("writes; events, none lost", "%d; %d",
		len(s.load.allWrites.endedSince(time.Time{})), len(s.load.eventDelays.endedSince(time.Time{})))
	return nil
}

func (s *scenario) reportFullList(when string, list listing) {
	var totalTime time.Duration
	for _, pageTime := range list.pageTimes {
		totalTime += pageTime
	}
	s.report.Add("list of all from the storage "+when, "%.1f s", totalTime.Seconds())
	s.report.Add("  a page "+when+": median; p99 (samples)", "%s", summary(list.pageTimes))
}
