package cluster

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

// etcd's default quota.
const comparedSize = "2Gi"

// Report is the column of one system in a comparison.
type Report struct {
	system string
	rows   []string
	values map[string]string
}

// Workload runs on a new store. What it has reported is printed even if it fails.
type Workload func(ctx context.Context, store *Store, report *Report) error

// Add appends a row.
func (r *Report) Add(row, format string, values ...any) {
	r.rows = append(r.rows, row)
	r.values[row] = fmt.Sprintf(format, values...)
}

// Compare runs the workload on each system of a list such as "holdfast,etcd" in turn, and prints one table.
func Compare(systems string, timeout time.Duration, workload Workload) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var reports []*Report
	var failures []error
	for system := range strings.SplitSeq(systems, ",") {
		log.Printf("starting %s", system)
		report := &Report{system: system, values: map[string]string{}}
		reports = append(reports, report)
		if err := measure(ctx, timeout, workload, report); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", system, err))
		}
	}
	printTable(reports)
	return errors.Join(failures...)
}

func measure(ctx context.Context, timeout time.Duration, workload Workload, report *Report) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	dir, err := os.MkdirTemp("", "scale")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	switch report.system {
	case "holdfast":
		holdfast, err := StartHoldfast(ctx, dir)
		if err != nil {
			return err
		}
		defer holdfast.Stop()
		store, err := holdfast.CreateKeyspace(ctx, "compared", comparedSize)
		if err != nil {
			return err
		}
		if err := workload(ctx, store, report); err != nil {
			return fmt.Errorf("%w\n%s", err, holdfast.ServerLogs())
		}
		return nil
	case "etcd":
		etcd, err := startEtcd(ctx, dir)
		if err != nil {
			return err
		}
		defer etcd.stop()
		report.system = etcd.store.Name
		return workload(ctx, etcd.store, report)
	default:
		return errors.New("the system must be holdfast or etcd")
	}
}

func printTable(reports []*Report) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	var rows []string
	for _, report := range reports {
		fmt.Fprintf(table, "\t%s", report.system)
		if len(report.rows) > len(rows) {
			rows = report.rows
		}
	}
	for _, row := range rows {
		fmt.Fprintf(table, "\n%s", row)
		for _, report := range reports {
			fmt.Fprintf(table, "\t%s", report.values[row])
		}
	}
	fmt.Fprintln(table)
	table.Flush()
}

// AddLeaderMemory appends the peak resident memory of the present leader.
func (r *Report) AddLeaderMemory(ctx context.Context, store *Store, row string) error {
	leader, err := store.Leader(ctx)
	if err != nil {
		return err
	}
	pid, err := store.PID(leader.Address)
	if err != nil {
		return err
	}
	memory, err := MemoryOf(pid)
	if err != nil {
		return err
	}
	r.Add(row, "%d MiB", memory.PeakBytes>>20)
	return nil
}
