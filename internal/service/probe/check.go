package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/service/endpoints"
)

const (
	// checkLimit bounds one check. A busy replica must not count as a broken one.
	checkLimit = 5 * time.Second
	// maxResponse bounds the bytes that a check reads of a response's header, and again of its body.
	maxResponse = 64 << 10
)

// check returns why a replica fails its health check, or nil.
func (c Config) check(ctx context.Context, r *endpoints.Replica) error {
	if len(r.Ports) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkLimit)
	defer cancel()
	port := r.Ports[0].Target
	// MariaDB and others block an address that keeps connecting without a login, and all clients share this one.
	if r.Health == "" && c.Accepts != nil && c.Accepts(r.Job, port) {
		return nil
	}
	conn, err := c.Dial(ctx, r.Job, port)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("nothing listens on its port %d", port)
	} else if err != nil {
		return fmt.Errorf("cannot connect to its port %d: %s", port, errs.Line(err))
	}
	defer conn.Close()
	if r.Health == "" {
		return nil
	}
	return get(ctx, conn, port, r.Health)
}

// get makes one HTTP request on conn. A redirect passes, and is not followed.
func get(ctx context.Context, conn net.Conn, port uint16, path string) error {
	// Servers that check the Host header usually allow localhost.
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://localhost:%d/%s", port, strings.TrimPrefix(path, "/")), nil)
	if err != nil {
		return errors.New("the path of its health check is not valid in a URL")
	}
	req.Header.Set("User-Agent", "unum-health")
	req.Header.Set("Accept", "*/*")
	transport := &http.Transport{
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return conn, nil },
		DisableKeepAlives: true, DisableCompression: true, MaxResponseHeaderBytes: maxResponse,
	}
	resp, err := transport.RoundTrip(req)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("its health check got no response within %v", checkLimit)
	} else if err != nil { // the error may quote what the port sent
		return fmt.Errorf("its health check got no valid HTTP response from port %d", port)
	}
	defer resp.Body.Close()
	if resp.StatusCode < http.StatusOK || resp.StatusCode >= http.StatusBadRequest {
		err = fmt.Errorf("its health check got HTTP status %d", resp.StatusCode)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols { // whose body ignores ctx
		io.CopyN(io.Discard, resp.Body, maxResponse) // servers log a reset otherwise
	}
	return err
}
