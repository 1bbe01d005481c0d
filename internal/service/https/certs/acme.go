package certs

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"time"

	"golang.org/x/crypto/acme"
)

const (
	// requestLimit bounds one request to the ACME server.
	requestLimit = 30 * time.Second
	// maxResponse bounds the bytes of its response.
	maxResponse = 1 << 20
	// maxRepeats bounds the repetitions of a request, which a server may demand for a fresh nonce.
	maxRepeats = 5
	// repeatAfter is the pause before the first of them.
	repeatAfter = 100 * time.Millisecond
)

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// client returns a client for an account.
func client(account *Record) *acme.Client {
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSClientConfig: &tls.Config{}}
	if len(account.Roots) > 0 {
		t.TLSClientConfig.RootCAs = x509.NewCertPool()
		t.TLSClientConfig.RootCAs.AppendCertsFromPEM(account.Roots)
	}
	return &acme.Client{Key: account.key, DirectoryURL: account.Directory, UserAgent: "unum",
		HTTPClient: &http.Client{Transport: bounded{t}, Timeout: requestLimit},
		RetryBackoff: func(n int, _ *http.Request, resp *http.Response) time.Duration {
			if n > maxRepeats || resp.StatusCode == http.StatusTooManyRequests {
				return 0
			}
			return repeatAfter << (n - 1)
		}}
}

// bounded refuses plain HTTP and limits the size of responses.
type bounded struct{ next http.RoundTripper }

func (b bounded) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" {
		return nil, errors.New("the ACME server named a URL without HTTPS")
	}
	resp, err := b.next.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponse)
	}
	return resp, err
}

// register creates the account unless the server has it. The administrator has agreed to the terms.
func register(ctx context.Context, c *acme.Client, email string, update bool) error {
	a := new(acme.Account)
	if email != "" {
		a.Contact = []string{"mailto:" + email}
	}
	_, err := c.Register(ctx, a, acme.AcceptTOS)
	if errors.Is(err, acme.ErrAccountAlreadyExists) {
		if err = nil; update {
			_, err = c.UpdateReg(ctx, a)
		}
	}
	return err
}

var validToken = regexp.MustCompile(`^[A-Za-z0-9_-]{1,256}$`)

// respond answers a challenge without knowing of its order. The response names the account's key, so it is of no use
// to another account.
func respond(account *Record, token string) string {
	if !validToken.MatchString(token) {
		return ""
	}
	response, _ := (&acme.Client{Key: account.key}).HTTP01ChallengeResponse(token)
	return response
}

// obtain orders a certificate with a new key.
func obtain(ctx context.Context, account *Record, host string) (*tls.Certificate, error) {
	c := client(account)
	if err := register(ctx, c, account.Email, false); err != nil {
		return nil, err
	}
	order, err := c.AuthorizeOrder(ctx, acme.DomainIDs(host))
	if err != nil {
		return nil, err
	}
	for _, url := range order.AuthzURLs {
		if err := authorize(ctx, c, url); err != nil {
			return nil, err
		}
	}
	if _, err := c.WaitOrder(ctx, order.URI); err != nil {
		return nil, err
	}
	return finalize(ctx, c, order, host)
}

func authorize(ctx context.Context, c *acme.Client, url string) error {
	a, err := c.GetAuthorization(ctx, url)
	if err != nil || a.Status == acme.StatusValid {
		return err
	}
	i := slices.IndexFunc(a.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if i < 0 {
		return errors.New("the ACME server offers no HTTP-01 challenge")
	}
	if _, err = c.Accept(ctx, a.Challenges[i]); err == nil {
		_, err = c.WaitAuthorization(ctx, url)
	}
	return err
}

func finalize(ctx context.Context, c *acme.Client, order *acme.Order, host string) (*tls.Certificate, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{host}}, key)
	if err != nil {
		return nil, err
	}
	chain, _, err := c.CreateOrderCert(ctx, order.FinalizeURL, request, true)
	if err != nil { // the library cannot wait for a server that omits the optional Location header
		if done, _ := c.WaitOrder(ctx, order.URI); done != nil && done.Status == acme.StatusValid {
			chain, err = c.FetchCert(ctx, done.CertURL, true)
		}
	}
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil || !key.PublicKey.Equal(leaf.PublicKey) || leaf.VerifyHostname(host) != nil || len(slices.Concat(chain...)) > maxPEM {
		return nil, errors.New("the ACME server sent a certificate that does not match the order")
	}
	return &tls.Certificate{Certificate: chain, PrivateKey: key, Leaf: leaf}, nil
}
