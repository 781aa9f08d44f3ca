package limits

import (
	"crypto/x509"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

const (
	serverNamesMax = 16
	validityYears  = 10
)

// The names are only compared with the certificate, and never resolved.
func testServerNames(f *fixture) {
	nameOf := func(index int) string { return fmt.Sprintf("name-%d.test", index) }
	setNames := func(count int) (any, error) {
		arguments := []string{"keyspace", "set", f.keyspace.Name}
		for index := range count {
			arguments = append(arguments, "--server-name", nameOf(index))
		}
		return f.holdfast.Run(f.ctx, arguments...)
	}
	f.ok(setNames(serverNamesMax))
	f.refused(codes.Unknown, fmt.Sprintf("at most %d", serverNamesMax), func() (any, error) { return setNames(serverNamesMax + 1) })
	for index := range serverNamesMax {
		f.mustConnect(f.keyspace, grpc.WithAuthority(nameOf(index)))
	}
	f.refused(codes.Unavailable, "certificate is valid for", func() (any, error) {
		return f.connect(f.keyspace, grpc.WithAuthority(nameOf(serverNamesMax)))
	})
}

// The clock of a server cannot be set, so the test verifies the chain itself. A year has 365 days.
func testValidity(f *fixture) {
	end := time.Now().Add(validityYears * 365 * 24 * time.Hour)
	verifyAt := func(now time.Time) (any, error) {
		return f.keyspace.TLS.Certificates[0].Leaf.Verify(x509.VerifyOptions{
			Roots:       f.keyspace.TLS.RootCAs,
			KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
			CurrentTime: now,
		})
	}
	f.ok(verifyAt(end.Add(-time.Hour)))
	f.refused(codes.Unknown, "expired", func() (any, error) { return verifyAt(end.Add(time.Hour)) })
}
