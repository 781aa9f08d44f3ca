package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"holdfast/scale/run"
)

const members = 3

// Holdfast is a cluster of `holdfast dev up`: three storage nodes, and three servers of keyspaces.
type Holdfast struct {
	dir     string
	process *Process
}

// KeyspaceStatus is a part of what `holdfast keyspace get` prints.
type KeyspaceStatus struct {
	Endpoints   []string
	Connections int
	Leases      int
	Watchers    int
}

// StartHoldfast starts a cluster in an empty directory. The variables are NAME=VALUE.
func StartHoldfast(ctx context.Context, dir string, variables ...string) (*Holdfast, error) {
	h := &Holdfast{dir: filepath.Join(dir, "cluster")}
	command := exec.Command("holdfast", "dev", "up", "--dir", h.dir, "--sparse", "--disk-size", "64GiB", "--serve", "etcd")
	command.Env = append(environment(), variables...)
	process, err := StartProcess(command, filepath.Join(dir, "cluster.log"))
	if err != nil {
		return nil, err
	}
	h.process = process
	err = process.WaitUntil(ctx, func(context.Context) error {
		_, err := os.Stat(filepath.Join(h.dir, "etcd.env"))
		return err
	})
	if err != nil {
		h.Stop()
		return nil, err
	}
	return h, nil
}

// Status asks the holder of the keyspace.
func (h *Holdfast) Status(ctx context.Context, name string) (KeyspaceStatus, error) {
	output, err := h.Run(ctx, "keyspace", "get", name, "--json")
	if err != nil {
		return KeyspaceStatus{}, err
	}
	var keyspace struct{ Status KeyspaceStatus }
	if err := json.Unmarshal(output, &keyspace); err != nil {
		return KeyspaceStatus{}, err
	}
	if len(keyspace.Status.Endpoints) != members {
		return KeyspaceStatus{}, fmt.Errorf("the keyspace must have %d endpoints: %s", members, output)
	}
	return keyspace.Status, nil
}

// ServerLogs returns the end of the log of each server.
func (h *Holdfast) ServerLogs() string {
	var tails []string
	for index := range members {
		tails = append(tails, logTail(filepath.Join(h.dir, fmt.Sprintf("keyspaces-%d.log", index))))
	}
	return strings.Join(tails, "\n")
}

// Run runs a command of `holdfast` on this cluster, and returns its output.
func (h *Holdfast) Run(ctx context.Context, arguments ...string) ([]byte, error) {
	var stderr strings.Builder
	command := exec.CommandContext(ctx, "holdfast", arguments...)
	command.Env = append(environment(), "HOLDFAST_CLUSTER="+h.dir)
	command.Stderr = &stderr
	output, err := command.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, stderr.String())
	}
	return output, nil
}

// CreateKeyspace returns the new keyspace with the credentials of root.
func (h *Holdfast) CreateKeyspace(ctx context.Context, name, size string) (*Store, error) {
	if _, err := h.Run(ctx, "keyspace", "create", name, "--size", size); err != nil {
		return nil, err
	}
	credentials, err := h.Credentials(ctx, name, "root")
	if err != nil {
		return nil, err
	}
	store := &Store{Name: name, Credentials: credentials, PID: h.serverPID, restart: func(string) error { return nil }}
	err = run.Until(ctx, "all servers", func(ctx context.Context) error {
		status, err := h.Status(ctx, name)
		for _, endpoint := range status.Endpoints {
			store.Addresses = append(store.Addresses, strings.TrimPrefix(endpoint, "https://"))
		}
		return err
	})
	return store, err
}

// Credentials issues a certificate for a user of a keyspace.
func (h *Holdfast) Credentials(ctx context.Context, name, user string) (*Credentials, error) {
	dir := filepath.Join(h.dir, "credentials-"+name+"-"+user)
	if _, err := h.Run(ctx, "keyspace", "credentials", name, "--user", user, "--dir", dir); err != nil {
		return nil, err
	}
	return readCredentials(dir)
}

// Stop ends all processes of the cluster.
func (h *Holdfast) Stop() {
	h.process.Stop(syscall.SIGTERM)
}

// It searches only below `dev up`, so it never finds a server of another cluster.
func (h *Holdfast) serverPID(address string) (int, error) {
	host, _, _ := strings.Cut(address, ":")
	for _, supervisor := range childrenOf(h.process.command.Process.Pid) {
		for _, pid := range childrenOf(supervisor) {
			arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if strings.Contains(string(arguments), "\x00--address\x00"+host+"\x00") {
				return pid, nil
			}
		}
	}
	return 0, fmt.Errorf("no server runs at %s", host)
}

// The caller's own settings could change the defaults, or lead to another cluster.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "HOLDFAST_") || strings.HasPrefix(variable, "ETCD_")
	})
}
