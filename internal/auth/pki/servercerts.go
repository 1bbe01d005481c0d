package pki

import (
	"crypto/tls"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// reloadEvery is how soon a handshake notices that an administrator has replaced the certificate.
	reloadEvery = 5 * time.Second
	// maxIssued bounds the cached certificates. There is one for each local address and subdomain in use.
	maxIssued = 256
)

// ServerCerts chooses the certificate that a node presents to outside clients. Set its fields before its first use.
type ServerCerts struct {
	CA    *ServerCA
	Hosts []string // the node's names
	Now   func() time.Time
	// CertFile and KeyFile, unless empty, hold an administrator's certificate, which replaces those of CA.
	CertFile, KeyFile string

	mu      sync.Mutex
	issued  map[string]*tls.Certificate // by local address and subdomain
	custom  *tls.Certificate            // the latest one that could be loaded
	loaded  time.Time                   // when the files were last read
	loadErr error
}

// Custom reports whether the node presents an administrator's certificate.
func (s *ServerCerts) Custom() bool { return s.CertFile != "" }

// Config returns the TLS configuration for an HTTP/1.1 server.
func (s *ServerCerts) Config() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"}, GetCertificate: s.certificate}
}

// SubdomainConfig is like Config, but the cluster's certificates also cover the names below the node's, by which S3
// clients name a bucket. A wildcard would not do: clients reject *.n1, and a bucket's name may have dots.
func (s *ServerCerts) SubdomainConfig() *tls.Config {
	c := s.Config()
	c.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		name := strings.ToLower(hello.ServerName)
		own, _ := s.Names()
		if !ValidHostName(name) || name[0] == '*' || !slices.ContainsFunc(own, func(host string) bool { return strings.HasSuffix(name, "."+host) }) {
			name = ""
		}
		return s.certificateWith(hello, name)
	}
	return c
}

// Names returns the node's names, and those in the administrator's certificate, in lower case.
func (s *ServerCerts) Names() (own, certified []string) {
	for _, name := range s.Hosts {
		own = append(own, strings.ToLower(name))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.custom != nil {
		for _, name := range s.custom.Leaf.DNSNames {
			certified = append(certified, strings.ToLower(name))
		}
	}
	return own, certified
}

// Check returns why the node has no valid certificate, or nil.
func (s *ServerCerts) Check() error {
	if !s.Custom() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c, err := s.load()
	if err == nil && s.Now().After(c.Leaf.NotAfter) {
		err = errs.E(errs.Unauthorized, "load the certificate", s.CertFile, "it expired on %s", c.Leaf.NotAfter.Format(time.DateOnly))
		if s.loadErr != nil {
			err = s.loadErr
		}
	}
	return err
}

// load returns the administrator's certificate. While the files are unusable, as in the middle of a renewal,
// the previous one stays. The caller holds s.mu.
func (s *ServerCerts) load() (*tls.Certificate, error) {
	if now := s.Now(); s.custom == nil || now.Sub(s.loaded).Abs() >= reloadEvery {
		c, err := tls.LoadX509KeyPair(s.CertFile, s.KeyFile)
		if s.loaded, s.loadErr = now, errs.Wrap(err, "load the certificate", s.CertFile); err == nil {
			s.custom = &c
		}
	}
	if s.custom == nil {
		return nil, s.loadErr
	}
	return s.custom, nil
}

// certificate returns one that includes the address which the client has connected to, so it also covers
// floating addresses. It ignores the name that the client asks for: the node must not pose as any host.
func (s *ServerCerts) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	return s.certificateWith(hello, "")
}

// certificateWith is like certificate, but also includes subdomain unless that is empty.
func (s *ServerCerts) certificateWith(hello *tls.ClientHelloInfo, subdomain string) (*tls.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Custom() {
		return s.load()
	}
	local, _, _ := net.SplitHostPort(hello.Conn.LocalAddr().String())
	now, key := s.Now(), local+" "+subdomain
	if c := s.issued[key]; s.CA.signed(c) && now.After(c.Leaf.NotBefore) && c.Leaf.NotAfter.Sub(now) > serverValidity/2 {
		return c, nil
	}
	c, err := s.CA.issue(append(slices.Clone(s.Hosts), local, subdomain), now)
	if err != nil {
		return nil, err
	}
	if s.issued == nil || len(s.issued) >= maxIssued {
		s.issued = map[string]*tls.Certificate{}
	}
	s.issued[key] = c
	return c, nil
}
