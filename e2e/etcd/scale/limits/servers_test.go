package limits

import (
	"cmp"
	"time"

	"holdfast/scale/cluster"
)

func (f *fixture) serverMemoryBytes() int {
	return cmp.Or(f.memoryBytes, memoryBytesDefault)
}

func (f *fixture) pidOf(server int) int {
	pid, err := f.keyspace.PID(f.keyspace.Addresses[server])
	f.must(err)
	return pid
}

func (f *fixture) memoryOf(server int) cluster.Memory {
	memory, err := cluster.MemoryOf(f.pids[server])
	if err != nil {
		f.Errorf("the %s has died: %v", f.roleOf(server), err)
	}
	return memory
}

func (f *fixture) roleOf(server int) string {
	switch server {
	case f.holder:
		return "holder"
	case f.entry:
		return "forwarding server"
	default:
		return "idle server"
	}
}

func (f *fixture) checkPeakMemory(server int) {
	peakBytes := f.memoryOf(server).PeakBytes
	f.Logf("peak RSS of the %s: %d MiB", f.roleOf(server), peakBytes>>20)
	if bytesMax := f.serverMemoryBytes(); peakBytes > bytesMax {
		f.Errorf("the %s must use at most %d MiB", f.roleOf(server), bytesMax>>20)
	}
}

// Logs by how much the servers grow for each of the items that create makes.
func (f *fixture) logCost(item string, count int, create func()) {
	f.Helper()
	start := time.Now()
	holderBytes := f.memoryOf(f.holder).Bytes
	entryBytes := f.memoryOf(f.entry).Bytes
	create()
	f.Logf("%d in %.1f s; RSS for each %s at the holder: %d bytes",
		count, time.Since(start).Seconds(), item, (f.memoryOf(f.holder).Bytes-holderBytes)/count)
	if f.entry != f.holder {
		f.Logf("RSS for each %s at the forwarding server: %d bytes", item, (f.memoryOf(f.entry).Bytes-entryBytes)/count)
	}
}

// Returns when the client of the fixture is served again.
func (f *fixture) killHolder() {
	f.equal("holder before the kill", f.holderOf(f.keyspace), f.holder)
	f.checkPeakMemory(f.holder)
	start := time.Now()
	f.must(f.keyspace.KillLeader(f.ctx))
	f.Logf("all servers answer %.1f s after the kill", time.Since(start).Seconds())
	f.pids[f.holder] = f.pidOf(f.holder)
	f.holder = f.holderOf(f.keyspace)
	f.eventually("the client's new connection", func() error { return writeAndRead(f.ctx, f.client) })
}
