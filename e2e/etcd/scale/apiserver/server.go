package main

import (
	"context"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"holdfast/scale/cluster"
)

// Returns when kube-apiserver has read all objects into its cache.
func startServer(ctx context.Context, dir string, store *cluster.Store) (*cluster.Process, *api, error) {
	credentials, err := cluster.SelfSigned(dir)
	if err != nil {
		return nil, nil, err
	}
	addresses, err := cluster.FreeAddresses(1)
	if err != nil {
		return nil, nil, err
	}
	host, port, _ := strings.Cut(addresses[0], ":")
	transport := &http.Transport{TLSClientConfig: credentials.TLS, ForceAttemptHTTP2: true, DisableCompression: true}
	api := &api{url: "https://" + addresses[0], client: &http.Client{Transport: transport}}
	command := exec.Command("kube-apiserver",
		"--etcd-servers", strings.Join(cluster.URLs(store.Addresses), ","), "--etcd-cafile", store.AuthorityFile,
		"--etcd-certfile", store.CertificateFile, "--etcd-keyfile", store.KeyFile,
		"--etcd-compaction-interval", compactionInterval.String(),
		// Otherwise the cache also answers lists at an exact version, and no list reaches the storage.
		"--feature-gates", "ListFromCacheSnapshot=false",
		"--bind-address", host, "--advertise-address", host, "--secure-port", port,
		"--endpoint-reconciler-type", "none", "--service-cluster-ip-range", "10.0.0.0/24",
		"--tls-cert-file", credentials.CertificateFile, "--tls-private-key-file", credentials.KeyFile,
		"--client-ca-file", credentials.AuthorityFile, "--service-account-issuer", api.url,
		"--service-account-key-file", credentials.KeyFile, "--service-account-signing-key-file", credentials.KeyFile)
	process, err := cluster.StartProcess(command, filepath.Join(dir, "apiserver.log"))
	if err != nil {
		return nil, nil, err
	}
	err = process.WaitUntil(ctx, func(ctx context.Context) error {
		if err := api.call(ctx, http.MethodGet, "/readyz", nil, nil); err != nil {
			return err
		}
		// A list without a limit is refused until the cache is full.
		return api.call(ctx, http.MethodGet, mapsPath("default")+"?resourceVersion=0", nil, nil)
	})
	if err != nil {
		process.Stop(syscall.SIGKILL)
		return nil, nil, err
	}
	return process, api, nil
}
