// Runs the traffic and the checks of etcd's robustness suite while servers and storage nodes are killed and paused. This file
// is copied into that suite. The suite takes the true order of the writes from etcd's log; here it comes from the watchers of
// all keys, and the check of linearizability has to agree with it.
package robustness

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// fault hits the holder, a storage node, or both, with these signals.
type fault struct {
	name         string
	holder, node syscall.Signal
}

var faults = []fault{
	{"KillHolder", syscall.SIGKILL, 0},
	{"PauseHolder", syscall.SIGSTOP, 0},
	{"KillBoth", syscall.SIGKILL, syscall.SIGKILL},
	{"PauseBoth", syscall.SIGSTOP, syscall.SIGSTOP},
}

func (f fault) Name() string { return f.name }

func (f fault) Available(e2e.EtcdProcessClusterConfig, e2e.EtcdProcess, traffic.Profile) bool {
	return true
}

func (f fault) Inject(ctx context.Context, t *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	holder := cluster.Procs[cluster.WaitLeader(t)]
	text, err := os.ReadFile(filepath.Join(holder.Config().DataDirPath, "server.pid"))
	require.NoError(t, err)
	server, err := strconv.Atoi(string(text))
	require.NoError(t, err)
	victims := map[int]syscall.Signal{server: f.holder, storageNode(t): f.node}
	for pid, signal := range victims {
		require.NoError(t, syscall.Kill(pid, signal))
	}
	// Some pauses end before the take-over, and some after it.
	time.Sleep(time.Duration(200+rand.Intn(1800)) * time.Millisecond)
	for pid, signal := range victims {
		if signal == syscall.SIGSTOP {
			_ = syscall.Kill(pid, syscall.SIGCONT)
		}
	}
	if f.holder == syscall.SIGKILL {
		require.NoError(t, holder.Wait(ctx))
		require.NoError(t, holder.Start(ctx))
	}
	// The suite then probes each member once, and a take-over fails writes.
	cluster.WaitLeader(t)
	return nil, nil
}

// storageNode returns the process of any storage node that runs.
func storageNode(t *testing.T) int {
	var cluster struct{ Nodes []struct{ Pid int } }
	text, err := os.ReadFile(filepath.Join(os.Getenv("HOLDFAST_CLUSTER"), "cluster.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &cluster))
	for _, index := range rand.Perm(len(cluster.Nodes)) {
		if pid := cluster.Nodes[index].Pid; pid > 1 {
			return pid
		}
	}
	t.Fatal("no storage node runs")
	return 0
}

// history has one transaction for each revision. It is empty if a compaction has hidden one from all watchers.
func history(reports []report.ClientReport) (requests []model.EtcdRequest) {
	revisions, compactions := map[int64][]model.EtcdOperation{}, []model.EtcdRequest{}
	for _, client := range reports {
		for _, call := range client.KeyValue {
			if request := call.Input.(model.EtcdRequest); request.Type == model.Compact && call.Output.(model.MaybeEtcdResponse).Error != "" {
				compactions = append(compactions, request)
			}
		}
		for _, watch := range client.Watch {
			seen := map[int64][]model.EtcdOperation{}
			for _, response := range watch.Responses {
				for _, event := range response.Events {
					put, deletion := model.PutOptions{Key: event.Key, Value: event.Value}, model.DeleteOptions{Key: event.Key}
					seen[event.Revision] = append(seen[event.Revision], model.EtcdOperation{Type: event.Type, Put: put, Delete: deletion})
				}
			}
			for revision, operations := range seen {
				if watch.Request.Key == "" {
					revisions[revision] = operations
				}
			}
		}
	}
	for revision := range int64(len(revisions)) {
		if revisions[revision+2] == nil {
			return nil
		}
		requests = append(requests, model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: revisions[revision+2]}})
	}
	return append(requests, compactions...)
}

// withFinalDeletions adds a failed transaction that begins after all others have ended, so it can explain no response. It deletes
// each deleted key twice. If a key has only one deletion by a client, the suite takes each deletion in the history for that one,
// also those by the end of a lease, and derives wrong times for failed requests.
func withFinalDeletions(reports []report.ClientReport, writes []model.EtcdRequest) []report.ClientReport {
	var deletions []model.EtcdOperation
	for _, request := range writes {
		if request.Type != model.Txn {
			continue
		}
		for _, operation := range request.Txn.OperationsOnSuccess {
			if operation.Type == model.DeleteOperation && !slices.Contains(deletions, operation) {
				deletions = append(deletions, operation, operation)
			}
		}
	}
	if len(deletions) == 0 {
		return reports
	}
	last := porcupine.Operation{
		Input:  model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: deletions}},
		Output: model.MaybeEtcdResponse{Error: "it was never sent"},
	}
	for _, client := range reports {
		for _, call := range client.KeyValue {
			last.ClientId = max(last.ClientId, call.ClientId+1)
			last.Call = max(last.Call, call.Return+1)
		}
	}
	last.Return = last.Call + 1
	return append(reports, report.ClientReport{ClientID: last.ClientId, KeyValue: []porcupine.Operation{last}})
}

func TestHoldfast(t *testing.T) {
	testRunner.BeforeTest(t)
	duration, err := time.ParseDuration(os.Getenv("HOLDFAST_DURATION"))
	require.NoError(t, err)
	all := scenarios.Exploratory(t)
	for until := time.Now().Add(duration); time.Now().Before(until); {
		scenario := all[rand.Intn(len(all))]
		scenario.Failpoint = faults[rand.Intn(len(faults))]
		t.Run(filepath.Join(filepath.Dir(scenario.Name), scenario.Failpoint.Name()), func(t *testing.T) {
			logger := zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel))
			cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, func(config *e2e.EtcdProcessClusterConfig) { config.Logger = logger })
			require.NoError(t, err)
			defer func() { _ = forcestopCluster(cluster) }()
			reports := runScenario(t.Context(), t, scenario, logger, cluster)
			writes, config := history(reports), validate.Config{ExpectRevisionUnique: scenario.Traffic.ExpectUniqueRevision()}
			result := validate.ValidateAndReturnVisualize(logger, config, withFinalDeletions(reports, writes), writes, 5*time.Minute)
			// The suite's own Visualize writes nothing for a history that fails.
			if checked := result.Linearization; checked.Error() != nil {
				path := filepath.Join(os.TempDir(), fmt.Sprintf("holdfast-history-%d.html", time.Now().Unix()))
				require.NoError(t, porcupine.VisualizePath(checked.Model, checked.Info, path))
				t.Logf("the calls are in %s", path)
			}
			require.NoError(t, result.Error())
			if writes == nil {
				t.Skip("it is linearizable, but the watchers could not be checked")
			}
			t.Logf("checked %d revisions", len(writes))
		})
	}
}
