package certs

import (
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/unum-os/unum/internal/service/https/hostname"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// firstRetry is the pause after a failed order. It grows fourfold, which stays below five failures in an hour.
	firstRetry = time.Minute
	// longestRetry bounds that pause, also if the server asks for more.
	longestRetry = 6 * time.Hour
	// shortestRetry is the least pause, which only very short lifetimes reach.
	shortestRetry = 5 * time.Second
	// warnBefore is how long before its end a certificate that nothing renews is reported, at most.
	warnBefore = 14 * 24 * time.Hour
)

// Where a certificate comes from.
const (
	fromImport  = "imported"
	fromACME    = "acme"
	fromCluster = "cluster"
)

// A snapshot is one moment of the cluster state. It never changes.
type snapshot struct {
	revision uint64
	hosts    map[string]*servicestate.Service
	grants   grants
	records  map[string]*Record // all, by the name of the object
	imported []*Record          // the usable ones
	account  *Record            // nil: no ACME server is chosen
}

// record returns a copy of a record, or a new one.
func (s *snapshot) record(name string) Record {
	if r := s.records[name]; r != nil {
		return *r
	}
	return Record{name: name}
}

func lifetime(c *x509.Certificate) time.Duration { return c.NotAfter.Sub(c.NotBefore) }
func renewAt(c *x509.Certificate) time.Time      { return c.NotAfter.Add(-lifetime(c) / 3) }

func expiring(c *x509.Certificate, now time.Time) bool {
	return c.NotAfter.Sub(now) < min(warnBefore, lifetime(c)/3)
}

// importedFor returns the administrator's certificate for a host that lasts longest, or nil.
func (s *snapshot) importedFor(host string) (best *tls.Certificate) {
	for _, r := range s.imported {
		if c := r.cert; c.Leaf.VerifyHostname(host) == nil && (best == nil || c.Leaf.NotAfter.After(best.Leaf.NotAfter)) {
			best = c
		}
	}
	return best
}

// managed reports whether a host's certificates are ordered from the ACME server.
func (s *snapshot) managed(host string, now time.Time) bool {
	if c := s.importedFor(host); s.account == nil || s.hosts[host] == nil || c != nil && !expiring(c.Leaf, now) {
		return false
	}
	if len(s.account.Patterns) == 0 {
		return !hostname.Private(host)
	}
	return hostname.Matches(s.account.Patterns, host)
}

// choose returns a host's certificate, or nil for one from the cluster's authority. An expired certificate stays: it
// gives clients the true reason, and this node's clock may be wrong.
func (s *snapshot) choose(host string, now time.Time) (_ *tls.Certificate, source string) {
	imported, issued := s.importedFor(host), s.record(host).cert
	switch {
	case imported != nil && (issued == nil || !expiring(imported.Leaf, now) || imported.Leaf.NotAfter.After(issued.Leaf.NotAfter)):
		return imported, fromImport
	case issued != nil && (now.Before(issued.Leaf.NotAfter) || s.managed(host, now)):
		return issued, fromACME
	}
	return nil, fromCluster
}

// nextOrder returns when a managed host's next order is due.
func (s *snapshot) nextOrder(host string, now time.Time) time.Time {
	r := s.record(host)
	switch retry := time.Unix(r.Order.Retry, 0); {
	case r.Order.Account == s.account.mod && retry.Sub(now) <= 2*longestRetry: // a later one is from a wrong clock
		return retry
	case r.Order != Order{} || r.cert == nil || r.Directory != s.account.Directory:
		return now
	}
	return renewAt(r.cert.Leaf)
}

func (s *snapshot) due(host string, now time.Time) bool {
	return s.managed(host, now) && !s.nextOrder(host, now).After(now)
}

// pause returns the time from the latest attempt to the next. Several fit into the last third of a lifetime.
func (r *Record) pause() time.Duration {
	d := min(firstRetry<<(2*min(r.Order.Attempts-1, 8)), longestRetry)
	if r.cert != nil {
		d = min(d, lifetime(r.cert.Leaf)/24)
	}
	return max(d, shortestRetry)
}

// problem returns what is wrong with a host's certificate, or "". All users may see the summary.
func (s *snapshot) problem(host string, now time.Time) (summary, cause string) {
	c, _ := s.choose(host, now)
	managed := s.managed(host, now)
	if managed {
		cause = s.record(host).Order.Problem
	}
	if c == nil && cause != "" {
		return "the certificate could not be obtained", cause
	} else if c == nil {
		return "", ""
	}
	switch end := c.Leaf.NotAfter.UTC().Format("2006-01-02 15:04 MST"); {
	case now.After(c.Leaf.NotAfter):
		summary = "the certificate expired on " + end
	case cause != "":
		summary = "the certificate could not be renewed, and expires on " + end
	case !managed && expiring(c.Leaf, now):
		summary = "the certificate expires on " + end
	}
	return summary, cause
}
