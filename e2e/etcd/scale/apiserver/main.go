// Command apiserver runs a large kube-apiserver through take-overs, on a keyspace and on etcd.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/scale/cluster"
)

var (
	objectCount        = flag.Int("objects", 150_000, "number of ConfigMaps at the start")
	payloadBytes       = flag.Int("bytes", 1024, "bytes of data in each")
	namespaceCount     = flag.Int("namespaces", 100, "number of namespaces")
	watcherCount       = flag.Int("watchers", 2000, "number of watchers, each of one namespace")
	cycleRate          = flag.Int("rate", 25, "objects that are created, updated and read in a second")
	steadyTime         = flag.Duration("steady", 30*time.Second, "time without faults in which latencies are measured")
	pauseTime          = flag.Duration("pause", 6*time.Second, "time for which the leader is paused")
	compactionInterval = flag.Duration("compaction", 30*time.Second, "interval of kube-apiserver's compactions")
	systems            = flag.String("systems", "holdfast,etcd", "systems to run, in this order")
	timeout            = flag.Duration("timeout", 15*time.Minute, "time limit for each system")
)

func main() {
	flag.Parse()
	if min(*objectCount, *payloadBytes, *namespaceCount, *watcherCount, *cycleRate) < 1 {
		log.Fatal("all numbers must be at least 1")
	}
	if min(*watcherCount, *objectCount) < *namespaceCount {
		log.Fatal("each namespace must have an object and a watcher")
	}
	if err := cluster.Compare(*systems, *timeout, measure); err != nil {
		log.Fatal(err)
	}
}

func measure(ctx context.Context, store *cluster.Store, report *cluster.Report) error {
	storage, err := store.Client(store.Addresses...)
	if err != nil {
		return err
	}
	defer storage.Close()
	report.Add("objects; watchers", "%d; %d", *objectCount, *watcherCount)
	start := time.Now()
	if err := preload(ctx, storage); err != nil {
		return err
	}
	report.Add("preload", "%.1f s", time.Since(start).Seconds())

	log.Print("starting kube-apiserver")
	dir, err := os.MkdirTemp("", "apiserver")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	start = time.Now()
	process, api, err := startServer(ctx, dir, store)
	if err != nil {
		return err
	}
	defer process.Stop(syscall.SIGKILL)
	report.Add("start of kube-apiserver, with a full cache", "%.1f s", time.Since(start).Seconds())
	return runScenario(ctx, api, store, storage, report)
}

// The first error of a watcher or a worker ends the scenario.
func runScenario(ctx context.Context, api *api, store *cluster.Store, storage *clientv3.Client, report *cluster.Report) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	s := &scenario{store: store, storage: storage, report: report, load: newLoad(api, fail)}
	steps := []func(context.Context) error{
		s.load.startWatchers, s.measureFullList, s.measureLatencies, s.disturb, s.waitForCompaction, s.verify,
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			if cause := context.Cause(ctx); !errors.Is(err, cause) {
				return errors.Join(cause, err)
			}
			return err
		}
	}
	return context.Cause(ctx)
}
