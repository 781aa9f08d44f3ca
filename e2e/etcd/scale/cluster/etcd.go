package cluster

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Three members with the default timing. Like Holdfast, they use mutual TLS with clients and with each other.
type etcd struct {
	dir       string
	store     *Store
	peerURLs  []string
	processes map[string]*Process
}

func startEtcd(ctx context.Context, dir string) (*etcd, error) {
	credentials, err := SelfSigned(dir)
	if err != nil {
		return nil, err
	}
	addresses, err := FreeAddresses(2 * members)
	if err != nil {
		return nil, err
	}
	e := &etcd{dir: dir, peerURLs: URLs(addresses[members:]), processes: map[string]*Process{}}
	e.store = &Store{Credentials: credentials, Addresses: addresses[:members], PID: e.pid, restart: e.startMember}
	for _, address := range e.store.Addresses {
		if err := e.startMember(address); err != nil {
			e.stop()
			return nil, err
		}
	}
	err = e.processes[addresses[0]].WaitUntil(ctx, func(ctx context.Context) error {
		status, err := e.store.status(ctx, addresses[0])
		if err == nil {
			e.store.Name = "etcd " + status.Version
		}
		return err
	})
	if err != nil {
		e.stop()
		return nil, err
	}
	return e, nil
}

func (e *etcd) pid(address string) (int, error) {
	return e.processes[address].command.Process.Pid, nil
}

func (e *etcd) startMember(address string) error {
	if former := e.processes[address]; former != nil {
		former.Stop(syscall.SIGKILL)
	}
	var peers []string
	for index, url := range e.peerURLs {
		peers = append(peers, fmt.Sprintf("member-%d=%s", index, url))
	}
	name, peerURL, _ := strings.Cut(peers[slices.Index(e.store.Addresses, address)], "=")
	command := exec.Command("etcd", "--name", name, "--data-dir", filepath.Join(e.dir, name),
		"--listen-client-urls", "https://"+address, "--advertise-client-urls", "https://"+address,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL,
		"--initial-cluster", strings.Join(peers, ","), "--log-level", "error",
		// As in a keyspace, and as kubeadm sets it.
		"--watch-progress-notify-interval", "5s")
	for _, prefix := range []string{"--", "--peer-"} {
		command.Args = append(command.Args, prefix+"client-cert-auth", prefix+"trusted-ca-file", e.store.AuthorityFile,
			prefix+"cert-file", e.store.CertificateFile, prefix+"key-file", e.store.KeyFile)
	}
	command.Env = environment()
	process, err := StartProcess(command, filepath.Join(e.dir, name+".log"))
	if err != nil {
		return err
	}
	e.processes[address] = process
	return nil
}

func (e *etcd) stop() {
	for _, process := range e.processes {
		process.Stop(syscall.SIGKILL)
	}
}
