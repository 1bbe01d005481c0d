package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/service/endpoints"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// checkLimit bounds one check. A busy replica must not count as a broken one.
	checkLimit = 5 * time.Second
	// maxResponse bounds the bytes that a check reads of a response's header, and again of its body.
	maxResponse = 64 << 10
)

// check returns why a replica fails its health check, or nil.
func (c Config) check(ctx context.Context, r *endpoints.Replica) error {
	ports := checkedPorts(r)
	// Compose files often publish a TCP port beside the UDP port on which the server works.
	if len(ports) == 0 || r.AnyPort && r.Health == "" && slices.ContainsFunc(r.Ports, func(p servicestate.Port) bool { return p.UDP }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, checkLimit)
	defer cancel()
	if r.Health == "" {
		if known, err := c.listens(ctx, r.Job, ports); known {
			return err
		}
	}
	port := ports[0]
	conn, err := c.Dial(ctx, r.Job, jobnet.Call{Port: port})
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

// checkedPorts returns the TCP ports of which one must be open. An HTTP check uses the first.
func checkedPorts(r *endpoints.Replica) (ports []uint16) {
	if r.Shared && r.Health == "" {
		return nil
	}
	for _, p := range r.Ports {
		if !p.UDP {
			ports = append(ports, p.Target)
		}
	}
	for _, h := range r.Hosts {
		ports = append(ports, h.Port)
	}
	if !r.AnyPort {
		return ports[:min(len(ports), 1)]
	}
	return ports
}

// listens looks for a listening socket, unless the kernel cannot list them. It does not connect, because MariaDB and
// others block an address that keeps connecting without a login.
func (c Config) listens(ctx context.Context, job ids.Job, ports []uint16) (known bool, _ error) {
	for {
		open, err := c.Listening(job)
		if err != nil {
			return false, err
		}
		switch full := slices.IndexFunc(ports, func(p uint16) bool { _, ok := open[p]; return ok }); {
		case slices.ContainsFunc(ports, func(p uint16) bool { return open[p] }):
			return true, nil
		case full < 0:
			return true, fmt.Errorf("nothing listens on its port %d", ports[0])
		case !clock.Sleep(ctx, firstPause):
			return true, fmt.Errorf("it does not accept the connections to its port %d", ports[full])
		}
	}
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
