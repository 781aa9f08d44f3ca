// Stands in for the program `etcd` in etcd's own test suites. The members of one test cluster become servers of the pool of
// keyspaces in a cluster of `dev up`, with one new keyspace. Each member passes its client port on to its server, and ends the
// suite's TLS, whose certificates a keyspace cannot use. The suites pass on no environment, so the program `holdfast` and the
// directories `cluster` and `fixtures` lie beside this program.
package main

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const smallestKeyspaceBytes = 16 << 10

type keyspace struct {
	Name   string
	Port   int
	Status struct{ Endpoints []string }
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func beside(name string) string {
	return filepath.Join(filepath.Dir(must(os.Executable())), name)
}

// option returns the value of --name=value or of --name value.
func option(name string) string {
	for index, argument := range os.Args {
		if value, found := strings.CutPrefix(argument, name+"="); found {
			return value
		}
		if argument == name && index+1 < len(os.Args) {
			return os.Args[index+1]
		}
	}
	return ""
}

func holdfast(result any, arguments ...string) error {
	command := exec.Command(beside("holdfast"), append(arguments, "--json", "--cluster", beside("cluster"))...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err != nil {
		return err
	}
	return json.Unmarshal(output, result)
}

// startServer ends the server with this process, and this process with the server.
func startServer(address string) *exec.Cmd {
	dir := beside("cluster")
	var cluster struct{ Nodes []struct{ API string } }
	must(0, json.Unmarshal(must(os.ReadFile(filepath.Join(dir, "cluster.json"))), &cluster))
	arguments := []string{"serve", "etcd", "--address", address, "--pki", filepath.Join(dir, "pki")}
	for _, node := range cluster.Nodes {
		arguments = append(arguments, "--api", node.API)
	}
	server := exec.Command(beside("holdfast"), arguments...)
	server.Stderr = must(os.OpenFile(filepath.Join(dir, address+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, server.Start())
	go func() {
		log.Println("the server has ended:", server.Wait())
		os.Exit(0)
	}()
	return server
}

// provideKeyspace lets one member at a time delete the keyspaces of earlier tests, and create that of this one.
func provideKeyspace(name string, members int) keyspace {
	lock := must(os.Create(filepath.Join(beside("cluster"), "shim.lock")))
	defer lock.Close()
	must(0, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	var volumes []keyspace
	must(0, holdfast(&volumes, "volume", "list"))
	for _, volume := range volumes {
		if volume.Name != name {
			must(0, holdfast(new(any), "keyspace", "delete", "--force", volume.Name))
		}
	}
	size := "256Mi"
	if quota := option("--quota-backend-bytes"); quota != "" {
		size = strconv.Itoa(max(must(strconv.Atoi(quota)), smallestKeyspaceBytes))
	}
	var own keyspace
	for len(own.Status.Endpoints) < members {
		must(0, holdfast(&own, "keyspace", "create", name, "--size", size, "--tls", "none", "--progress-interval-ms", "100"))
	}
	return own
}

func listen(client *url.URL) net.Listener {
	listener := must(net.Listen("tcp", "127.0.0.1:"+client.Port()))
	if client.Scheme != "https" {
		return listener
	}
	fixtures := beside("fixtures")
	pair := must(tls.LoadX509KeyPair(filepath.Join(fixtures, "server.crt"), filepath.Join(fixtures, "server.key.insecure")))
	return tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2"}})
}

func pass(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		defer server.Close()
		_, _ = io.Copy(server, client)
	}()
	_, _ = io.Copy(client, server)
}

func main() {
	// The server ends with the thread that has started it.
	runtime.LockOSThread()
	if len(os.Args) == 2 && os.Args[1] == "--version" {
		fmt.Println("etcd Version: 3.7.0")
		return
	}
	client, dataDir := must(url.Parse(option("--listen-client-urls"))), option("--data-dir")
	address := fmt.Sprintf("127.77.0.%d", must(strconv.Atoi(client.Port()))%250+1)
	server, signals := startServer(address), make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	go func() { _ = server.Process.Signal(<-signals) }()

	// A member that starts again does not wait for the others.
	members, pidFile := strings.Count(option("--initial-cluster"), ",")+1, filepath.Join(dataDir, "server.pid")
	if _, err := os.Stat(pidFile); err == nil {
		members = 1
	}
	must(0, os.MkdirAll(dataDir, 0o700))
	must(0, os.WriteFile(pidFile, []byte(strconv.Itoa(server.Process.Pid)), 0o644))
	own := provideKeyspace(fmt.Sprintf("test-%.6x", sha256.Sum256([]byte(filepath.Dir(dataDir)))), members)
	target, listener := net.JoinHostPort(address, strconv.Itoa(own.Port)), listen(client)
	for {
		if probe, err := net.Dial("tcp", target); err == nil {
			probe.Close()
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	fmt.Println("ready to serve client requests")
	for {
		go pass(must(listener.Accept()), target)
	}
}
