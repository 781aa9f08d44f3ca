// Package limits runs each row of the table "Keyspaces" in the reference of limits at its value, and just above it.
package limits

import (
	"os"
	"slices"
	"strings"
	"testing"
)

const guidePath = "../../../../docs/reference/limits.md"

type limit struct {
	name string
	// Its rows of the table, one on each line. Their numbers are the constants that the test uses.
	rows string
	test func(*fixture)
	// The test runs on a new cluster for each.
	setups []setup
}

var (
	atHolder     = setup{name: "holder", entersAtHolder: true}
	atOther      = setup{name: "other"}
	bothServers  = []setup{atHolder, atOther}
	otherServer  = []setup{atOther}
	bothMemories = []setup{
		{name: "default", size: greedySize},
		{name: "least", size: greedySize, memoryBytes: memoryBytesMin},
	}
)

var limits = []limit{
	{"request", row("request | %s", size(requestBytesMax)), testRequest, bothServers},
	{"operations", row("conditions of a transaction, and operations in each branch | %s", operationsMax),
		testOperations, bothServers},
	{"nesting", row("operations with all nested transactions | %s", nestedOperationsMax), testNesting, bothServers},
	{"changes", row("changes of one request | %s: the deletion of about %s keys of %s bytes",
		size(changesBytesMax), deletedKeysMax, deletedKeyBytes), testChanges, otherServer},
	{"response", row("response; read more in pages, or with `RangeStream` | %s", size(responseBytesMax)),
		testResponse, otherServer},
	{"time", row("time that a request waits | %s", waitMax) + "\n" + row("time that a request reads | %s", readMax),
		testTime, otherServer},
	{"memory", row("memory of a server, by default | %s", size(memoryBytesDefault)), testMemory, bothMemories},
	{"connections", row("connections to one server; beyond that, %s from each address, up to %s | %s",
		addressConnectionsMax, allConnectionsMax, connectionsMax), testConnections, bothServers},
	{"calls", row("calls in flight | %s, and %s on one connection", callsMax, connectionCallsMax), testCalls, otherServer},
	{"watchers", row("watchers | %s, with %s of keys", watchersMax, size(watchedBytesMax)), testWatchers, otherServer},
	{"leases", row("leases | %s", leasesMax), testLeases, otherServer},
	{"ttl", row("time of a lease; a shorter one is raised | %s s to %s s", leaseSecondsMin, leaseSecondsMax),
		testTTL, bothServers},
	{"password", row("password | %s bytes; an imported hash needs a bcrypt cost of at most %s",
		passwordBytesMax, bcryptCostMax), testPassword, bothServers},
	{"names", row("name of a user or a role | %s bytes, and %s in a certificate", nameBytesMax, commonNameBytesMax),
		testNames, bothServers},
	{"permissions", row("permissions of a role | %s", size(roleBytesMax)), testPermissions, bothServers},
	{"snapshots", row("snapshots being saved | 1; a client that reads nothing for %s is cut off", snapshotUnreadMax),
		testSnapshots, otherServer},
	{"hosts", row("further names in the servers' certificate | %s", serverNamesMax), testServerNames, bothServers},
	{"validity", row("validity of a client's certificate | %s years", validityYears), testValidity, otherServer},
}

func TestGuideStatesTheTestedLimits(t *testing.T) {
	rows := guideRows(t)
	var testedRows []string
	for _, limit := range limits {
		for row := range strings.SplitSeq(limit.rows, "\n") {
			testedRows = append(testedRows, row)
			if !slices.Contains(rows, row) {
				t.Errorf("the table lacks a row that the test %q runs: %s", limit.name, row)
			}
		}
	}
	for _, row := range rows {
		if !slices.Contains(testedRows, row) {
			t.Errorf("no test runs this row of the table: %s", row)
		}
	}
}

func TestLimitHolds(t *testing.T) {
	for _, limit := range limits {
		for _, setup := range limit.setups {
			t.Run(limit.name+"/"+setup.name, func(t *testing.T) {
				f := newFixture(t, setup)
				limit.test(f)
				f.must(writeAndRead(f.ctx, f.client))
			})
		}
	}
}

// Returns the rows of the first table below the heading, without its head.
func guideRows(t *testing.T) []string {
	guide, err := os.ReadFile(guidePath)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(guide), "\n## Keyspaces\n")
	_, body, hasTable := strings.Cut(section, "\n|---|--:|\n")
	if !hasTable {
		t.Fatal("the reference must have a table below the heading Keyspaces")
	}
	table, _, _ := strings.Cut(body, "\n\n")
	return strings.Split(strings.TrimSpace(table), "\n")
}
