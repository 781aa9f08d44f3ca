// Package cluster starts Holdfast and etcd on loopback, and kills and pauses their processes.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"holdfast/scale/run"
)

const statusWithin = 2 * time.Second

// Store is a keyspace or a cluster of etcd. The members of a keyspace are the servers, and its leader is the holder.
type Store struct {
	*Credentials
	Name string
	// HOST:PORT of each member.
	Addresses []string
	// PID returns the present process of a member.
	PID func(address string) (int, error)
	// Starts a killed member again, unless a supervisor does.
	restart func(address string) error
}

// Leader is the member that orders the writes.
type Leader struct {
	Address string
	term    uint64
}

// URLs turns addresses of members into endpoints.
func URLs(addresses []string) []string {
	var urls []string
	for _, address := range addresses {
		urls = append(urls, "https://"+address)
	}
	return urls
}

// Client returns etcd's client with its default settings, and one connection to each of these members.
func (s *Store) Client(addresses ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: URLs(addresses), TLS: s.TLS, Logger: zap.NewNop()})
}

// Others returns the addresses of all members but this one.
func (s *Store) Others(address string) []string {
	var others []string
	for _, other := range s.Addresses {
		if other != address {
			others = append(others, other)
		}
	}
	return others
}

// Leader waits until all members answer and one of them leads.
func (s *Store) Leader(ctx context.Context) (Leader, error) {
	return s.waitForLeader(ctx, s.Addresses, 0)
}

// KillLeader sends SIGKILL, and returns when a new term has begun and all members answer again.
func (s *Store) KillLeader(ctx context.Context) error {
	leader, _, err := s.signalLeader(ctx, syscall.SIGKILL)
	if err != nil {
		return err
	}
	if err := s.restart(leader.Address); err != nil {
		return err
	}
	_, err = s.waitForLeader(ctx, s.Addresses, leader.term)
	return err
}

// PauseLeader stops the leader for this time, and further until another member leads.
func (s *Store) PauseLeader(ctx context.Context, duration time.Duration) error {
	leader, pid, err := s.signalLeader(ctx, syscall.SIGSTOP)
	if err != nil {
		return err
	}
	defer syscall.Kill(pid, syscall.SIGCONT)
	end := time.Now().Add(duration)
	if _, err := s.waitForLeader(ctx, s.Others(leader.Address), leader.term); err != nil {
		return err
	}
	return run.Sleep(ctx, time.Until(end))
}

func (s *Store) signalLeader(ctx context.Context, signal syscall.Signal) (leader Leader, pid int, err error) {
	if leader, err = s.Leader(ctx); err != nil {
		return Leader{}, 0, err
	}
	if pid, err = s.PID(leader.Address); err != nil {
		return Leader{}, 0, err
	}
	return leader, pid, syscall.Kill(pid, signal)
}

func (s *Store) waitForLeader(ctx context.Context, addresses []string, formerTerm uint64) (Leader, error) {
	var leader Leader
	err := run.Until(ctx, "a leader of "+s.Name, func(ctx context.Context) error {
		leader = Leader{}
		for _, address := range addresses {
			status, err := s.status(ctx, address)
			if err != nil {
				return fmt.Errorf("ask %s: %w", address, err)
			}
			if status.Leader == status.Header.MemberId && status.RaftTerm > leader.term {
				leader = Leader{Address: address, term: status.RaftTerm}
			}
		}
		if leader.term <= formerTerm {
			return errors.New("no member leads in a new term")
		}
		return nil
	})
	return leader, err
}

func (s *Store) status(ctx context.Context, address string) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, statusWithin)
	defer cancel()
	client, err := s.Client(address)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Status(ctx, client.Endpoints()[0])
}
