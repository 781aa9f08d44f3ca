package cluster

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"holdfast/scale/run"
)

const (
	// Clients connect from 127.0.0.1, so they do not take a port that was found free at this address.
	listenHost   = "127.0.0.2"
	stopWithin   = 20 * time.Second
	logTailBytes = 2000
)

// Process is a child process that writes to a log file. It is told to end if this program dies.
type Process struct {
	command *exec.Cmd
	logPath string
	running context.Context
}

// Memory is the resident memory of a process.
type Memory struct {
	Bytes     int
	PeakBytes int
}

// StartProcess starts the command.
func StartProcess(command *exec.Cmd, logPath string) (*Process, error) {
	logFile, err := os.Create(logPath)
	if err != nil {
		return nil, err
	}
	defer logFile.Close()
	command.Stdout = logFile
	command.Stderr = logFile
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := command.Start(); err != nil {
		return nil, err
	}
	running, onExit := context.WithCancel(context.Background())
	go func() {
		command.Wait()
		onExit()
	}()
	return &Process{command: command, logPath: logPath, running: running}, nil
}

// WaitUntil repeats the check until it succeeds or the process ends. An error has the end of the log.
func (p *Process) WaitUntil(ctx context.Context, check func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.running, cancel)()
	if err := run.Until(ctx, p.command.Args[0], check); err != nil {
		return fmt.Errorf("%w\n%s", err, logTail(p.logPath))
	}
	return nil
}

// Stop sends the signal and waits. It kills a process that does not end.
func (p *Process) Stop(signal syscall.Signal) {
	p.command.Process.Signal(signal)
	run.Sleep(p.running, stopWithin)
	p.command.Process.Kill()
	<-p.running.Done()
}

// MemoryOf reads VmRSS and VmHWM.
func MemoryOf(pid int) (Memory, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return Memory{}, err
	}
	_, lines, _ := strings.Cut(string(status), "VmHWM:")
	var peakKiB, presentKiB int
	if _, err := fmt.Sscanf(lines, "%d kB\nVmRSS: %d kB", &peakKiB, &presentKiB); err != nil {
		return Memory{}, fmt.Errorf("read the memory of process %d: %w", pid, err)
	}
	return Memory{Bytes: presentKiB << 10, PeakBytes: peakKiB << 10}, nil
}

// FreeAddresses returns different addresses on loopback, as HOST:PORT.
func FreeAddresses(count int) ([]string, error) {
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", listenHost+":0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

func childrenOf(parent int) []int {
	var children []int
	paths, _ := filepath.Glob("/proc/[0-9]*/status")
	for _, path := range paths {
		// A process that has ended meanwhile is no child.
		status, _ := os.ReadFile(path)
		if strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", parent)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			children = append(children, pid)
		}
	}
	return children
}

func logTail(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("the end of %s:\n%s", filepath.Base(path), text[max(0, len(text)-logTailBytes):])
}
