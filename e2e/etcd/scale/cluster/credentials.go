package cluster

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Credentials are the files for mutual TLS, and a client's configuration with them.
type Credentials struct {
	AuthorityFile   string
	CertificateFile string
	KeyFile         string
	TLS             *tls.Config
}

// SelfSigned writes one certificate that is the authority, the client, and the server at any of FreeAddresses.
func SelfSigned(dir string) (*Credentials, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		// The group gives all rights at kube-apiserver.
		Subject:   pkix.Name{CommonName: "root", Organization: []string{"system:masters"}},
		NotBefore: time.Now().Add(-time.Hour),
		NotAfter:  time.Now().Add(24 * time.Hour),
		// etcd also checks the address from which a peer connects.
		IPAddresses:           []net.IP{net.ParseIP(listenHost), net.IPv4(127, 0, 0, 1)},
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	encodedKey, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}
	write := func(name, kind string, content []byte) error {
		return os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600)
	}
	err = errors.Join(
		write("ca.crt", "CERTIFICATE", certificate),
		write("tls.crt", "CERTIFICATE", certificate),
		write("tls.key", "EC PRIVATE KEY", encodedKey),
	)
	if err != nil {
		return nil, err
	}
	return readCredentials(dir)
}

func readCredentials(dir string) (*Credentials, error) {
	credentials := &Credentials{
		AuthorityFile:   filepath.Join(dir, "ca.crt"),
		CertificateFile: filepath.Join(dir, "tls.crt"),
		KeyFile:         filepath.Join(dir, "tls.key"),
	}
	pair, err := tls.LoadX509KeyPair(credentials.CertificateFile, credentials.KeyFile)
	if err != nil {
		return nil, err
	}
	authority, err := os.ReadFile(credentials.AuthorityFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return nil, fmt.Errorf("%s must have a certificate", credentials.AuthorityFile)
	}
	credentials.TLS = &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
	return credentials, nil
}
