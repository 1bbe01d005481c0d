package pki

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Clients keep derived keys, so they must never change.
func TestDerivedKeysAreStable(t *testing.T) {
	key := Secret{1}.Derive("purpose", []byte("subject"))
	if got := hex.EncodeToString(key[:]); got != "6fdbc918f11be0134232a9fe4abe71e50e89e7cf0627c492dbefea50890ac332" {
		t.Errorf("got %s", got)
	}
}

func serverCA(t *testing.T) (*CA, *ServerCA) {
	t.Helper()
	cluster, err := NewCA("c")
	if err != nil {
		t.Fatal(err)
	}
	ca, err := NewServerCA(func() Secret { return Secret{1} }, cluster.Trust())
	if err != nil {
		t.Fatal(err)
	}
	return cluster, ca
}

// connectedTo is a connection of which only the local address is used.
type connectedTo struct {
	net.Conn
	ip string
}

func (c connectedTo) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 7402} }

func presented(t *testing.T, s *ServerCerts, local string) *x509.Certificate {
	t.Helper()
	c, err := s.Config().GetCertificate(&tls.ClientHelloInfo{Conn: connectedTo{ip: local}, ServerName: "bank.example"})
	if err != nil {
		t.Fatal(err)
	}
	return c.Leaf
}

func TestClusterSignsForItsOwnNames(t *testing.T) {
	cluster, ca := serverCA(t)
	elsewhere, err := NewServerCA(func() Secret { return Secret{1} }, cluster.Trust())
	if err != nil || !bytes.Equal(elsewhere.CertPEM(), ca.CertPEM()) {
		t.Fatalf("two nodes derive different authorities: %v", err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(elsewhere.CertPEM())
	now := time.Now()
	s := &ServerCerts{CA: ca, Hosts: []string{"Alpha.example.org", "", "bad name", "fd00::1"}, Now: func() time.Time { return now }}
	valid := func(local, name string) bool {
		_, err := presented(t, s, local).Verify(x509.VerifyOptions{Roots: roots, DNSName: name, CurrentTime: now})
		return err == nil
	}
	for _, step := range []time.Duration{0, serverValidity - time.Minute, 2 * time.Minute, 400 * 24 * time.Hour, -300 * 24 * time.Hour} {
		now = now.Add(step)
		if !valid("10.0.0.1", "alpha.example.org") || !valid("10.0.0.1", "fd00::1") || !valid("10.0.0.1", "10.0.0.1") || !valid("10.0.0.50", "10.0.0.50") {
			t.Errorf("after %v: the certificate is refused", step)
		}
	}
	if valid("10.0.0.1", "bank.example") || valid("10.0.0.1", "10.0.0.50") {
		t.Error("the certificate covers another host")
	}
	nodes := x509.NewCertPool()
	nodes.AppendCertsFromPEM(cluster.CertPEM())
	if _, err := presented(t, s, "10.0.0.1").Verify(x509.VerifyOptions{Roots: nodes, CurrentTime: now}); err == nil {
		t.Error("the cluster's authority vouches for a gateway's certificate")
	}
}

func TestAdministratorsCertificate(t *testing.T) {
	_, ca := serverCA(t)
	now, dir := time.Now(), t.TempDir()
	s := &ServerCerts{CertFile: filepath.Join(dir, "cert"), KeyFile: filepath.Join(dir, "key"), Now: func() time.Time { return now }}
	write := func(file, kind string, der []byte) {
		if err := os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// renew writes a new certificate, and returns a function that writes its key.
	renew := func(name string) func() {
		c, err := ca.issue([]string{name}, now)
		if err != nil {
			t.Fatal(err)
		}
		write(s.CertFile, pemCert, c.Certificate[0])
		key, _ := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
		return func() { write(s.KeyFile, pemKey, key) }
	}
	want := func(name string) {
		t.Helper()
		now = now.Add(reloadEvery)
		if got := presented(t, s, "10.0.0.1").DNSNames[0]; got != name || s.Check() != nil {
			t.Errorf("the certificate is for %s, want %s; %v", got, name, s.Check())
		}
	}
	if err := s.Check(); err == nil || !strings.Contains(err.Error(), s.CertFile) {
		t.Errorf("without files: %v", err)
	}
	renew("first")()
	want("first")
	finish := renew("second")
	want("first")
	finish()
	want("second")
	now = now.Add(serverValidity)
	if err := s.Check(); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("after its end: %v", err)
	}
}

func TestSubdomains(t *testing.T) {
	_, ca := serverCA(t)
	s := &ServerCerts{CA: ca, Hosts: []string{"N1"}, Now: time.Now}
	covers := func(config *tls.Config, name string) bool {
		c, err := config.GetCertificate(&tls.ClientHelloInfo{ServerName: name, Conn: connectedTo{ip: "192.0.2.1"}})
		return err == nil && c.Leaf.VerifyHostname(name) == nil
	}
	for name, want := range map[string]bool{"data.n1": true, "my.data.n1": true, "xn1": false, "n1.example.org": false, "*.n1": false} {
		if covers(s.SubdomainConfig(), name) != want || covers(s.Config(), name) {
			t.Errorf("%s: want %v with subdomains, and false without", name, want)
		}
	}
}
