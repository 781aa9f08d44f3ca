// Package testserver gives each of Kubernetes' storage tests a new keyspace instead of an embedded etcd. run.sh copies this file
// over pkg/storage/etcd3/testserver/test_server.go of the module k8s.io/apiserver. The program `holdfast` comes from PATH, and
// its cluster from HOLDFAST_CLUSTER.
package testserver

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// These are the defaults of etcd, which apply to a test that sets nothing else.
const (
	defaultSize             = 2 << 30
	defaultProgressInterval = 10 * time.Minute
)

// T is a test or a benchmark. Other packages of the module refer to it by this name.
type T interface {
	zaptest.TestingT
	Cleanup(func())
	Fatal(...any)
	Helper()
}

func holdfast(arguments ...string) ([]byte, error) {
	var complaint strings.Builder
	command := exec.Command("holdfast", append(arguments, "--json")...)
	command.Stderr = &complaint
	output, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w: %s", command, err, complaint.String())
	}
	return output, nil
}

// createKeyspace returns the endpoints of a keyspace that lasts until the test ends.
func createKeyspace(t T, config *embed.Config) []string {
	t.Helper()
	name := "test-" + strings.ToLower(rand.Text())
	size := cmp.Or(config.QuotaBackendBytes, defaultSize)
	interval := cmp.Or(config.WatchProgressNotifyInterval, defaultProgressInterval)
	output, err := holdfast("keyspace", "create", name, "--tls", "none",
		"--size", strconv.FormatInt(size, 10), "--progress-interval-ms", strconv.FormatInt(interval.Milliseconds(), 10))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		// The servers may not have noticed yet that the client has closed its connections.
		if _, err := holdfast("keyspace", "delete", "--force", name); err != nil {
			t.Errorf("%v", err)
		}
	})
	var keyspace struct{ Status struct{ Endpoints []string } }
	if err := json.Unmarshal(output, &keyspace); err != nil {
		t.Fatal(err)
	}
	return keyspace.Status.Endpoints
}

// RunEtcd returns a client of a new keyspace, which spreads its calls over all servers. Of the options that a test sets, only the
// quota and the interval of progress notifications have an effect.
func RunEtcd(t T, options ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	config := embed.NewConfig()
	for _, apply := range options {
		apply(config)
	}
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   createKeyspace(t, config),
		DialTimeout: time.Minute,
		Logger:      zaptest.NewLogger(t, zaptest.Level(zap.ErrorLevel)),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })

	// The tests count the reads of the client, and expect to find these two types in it.
	lists := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes, client.KV = lists, storagetesting.NewKVRecorder(client.KV, lists)
	return client
}
