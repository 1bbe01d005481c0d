package pki

import (
	"crypto/tls"
	"maps"
	"sync"
	"time"
)

// HostCerts issues certificates for the host names of services. Each has one name and no address, and its key stays in
// this process.
type HostCerts struct {
	CA *ServerCA

	mu     sync.Mutex
	issued map[string]*tls.Certificate
}

// Get returns the certificate for a name that the cluster routes.
func (h *HostCerts) Get(host string, now time.Time) (*tls.Certificate, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	stale := func(_ string, c *tls.Certificate) bool {
		return !h.CA.signed(c) || now.Before(c.Leaf.NotBefore) || c.Leaf.NotAfter.Sub(now) < serverValidity/2
	}
	if c := h.issued[host]; !stale(host, c) {
		return c, nil
	}
	if maps.DeleteFunc(h.issued, stale); h.issued == nil {
		h.issued = map[string]*tls.Certificate{}
	}
	c, err := h.CA.issue([]string{host}, now)
	h.issued[host] = c
	return c, err
}
