package pki

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestHostCertificateIsNoIdentity(t *testing.T) {
	cluster, ca := serverCA(t)
	certs, roots := &HostCerts{CA: ca}, x509.NewCertPool()
	roots.AddCert(ca.current().cert)
	for _, now := range []time.Time{time.Now(), time.Now().Add(2 * serverValidity)} {
		c, err := certs.Get("n1", now)
		if err == nil {
			_, err = c.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "n1", CurrentTime: now})
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
			if peer, err := cluster.Trust().Verify([]*x509.Certificate{c.Leaf}, use, now); err == nil {
				t.Errorf("it passes as %v", peer)
			}
		}
	}
}
