package engine

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/moby/moby/api/types"
	"github.com/moby/moby/api/types/common"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// maxRequests bounds the requests in progress on one socket, streams included. Further ones get status 503.
	maxRequests = 256
	// maxConnections and maxTenantConnections bound the open connections of a socket and of a tenant. Further ones are closed.
	maxConnections       = 2 * maxRequests
	maxTenantConnections = 4 * maxConnections
	// refusalPause keeps a client that reconnects in a loop from occupying a processor.
	refusalPause = 10 * time.Millisecond
	// maxHeader bounds a request's URL and headers, in bytes.
	maxHeader = 16 << 10
	// clientLimit is how long a client may take to send a request, or to accept a piece of the response.
	clientLimit = time.Minute
)

// socket serves one container.
type socket struct {
	tenant    *tenant
	cluster   Cluster
	clusterID string
	job       ids.Job // of that container

	connections, requests atomic.Int32
}

// serve returns when ctx has ended, and all connections with it.
func (s *socket) serve(ctx context.Context, log *slog.Logger) {
	var open sync.WaitGroup
	defer open.Wait()
	server := &http.Server{Handler: s, ReadTimeout: clientLimit, IdleTimeout: clientLimit, MaxHeaderBytes: maxHeader,
		BaseContext: func(net.Listener) context.Context { return ctx }, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ConnState: func(conn net.Conn, state http.ConnState) {
			switch state {
			case http.StateNew:
				open.Add(1)
				if own, all := s.connections.Add(1), s.tenant.connections.Add(1); own > maxConnections || all > maxTenantConnections {
					conn.Close()
					time.Sleep(refusalPause)
				}
			case http.StateClosed:
				s.connections.Add(-1)
				s.tenant.connections.Add(-1)
				open.Done()
			}
		}}
	defer server.Close() // also a connection that was accepted while ctx ended
	defer context.AfterFunc(ctx, func() { server.Close() })()
	for delays := backoff.New(refreshPause, refreshEvery); ctx.Err() == nil; delays.Wait(ctx) {
		listener, err := s.cluster.Listen(ctx, s.job)
		if err == nil {
			err = server.Serve(listener)
		}
		log.Debug("not serving Docker's socket", "job", s.job, "err", err)
	}
}

type route struct {
	path   *regexp.Regexp // its group is the name or ID in the path
	handle func(s *socket, c *call) error
}

// routes lists every call that is answered. All API versions get the same answers, and a name may keep its leading slash.
var routes = sync.OnceValue(func() (all []route) {
	for path, handle := range map[string]func(*socket, *call) error{
		"_ping":                    (*socket).ping,
		"version":                  (*socket).version,
		"info":                     (*socket).info,
		"events":                   (*socket).events,
		"containers/json":          (*socket).listContainers,
		"containers/([^/]+)/json":  (*socket).inspectContainer,
		"containers/([^/]+)/logs":  (*socket).logs,
		"containers/([^/]+)/stats": (*socket).stats,
		"networks/?":               (*socket).listNetworks,
		"networks/([^/]+)":         (*socket).inspectNetwork,
	} {
		all = append(all, route{regexp.MustCompile(`^(?:/v[0-9.]+)?/+` + strings.Replace(path, "/(", "/+(", 1) + "$"), handle})
	}
	return all
})

// ServeHTTP implements http.Handler.
func (s *socket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c := &call{ctx: r.Context(), query: r.URL.Query(), w: w, control: http.NewResponseController(w)}
	defer c.extendDeadline() // for the end of the response
	for name, value := range map[string]string{"Api-Version": apiVersion, "Ostype": "linux", "Content-Type": types.MediaTypeJSON, "X-Content-Type-Options": "nosniff"} {
		w.Header().Set(name, value)
	}
	if err := s.dispatch(c, r); err != nil && c.begun {
		c.flush()                   // the client gets what there is
		panic(http.ErrAbortHandler) // and no regular end, which would say that this was all
	} else if err != nil {
		w.Header().Set("Content-Type", types.MediaTypeJSON)
		w.WriteHeader(statusOf(err))
		json.NewEncoder(c).Encode(common.ErrorResponse{Message: errs.Line(err)})
	}
}

func (s *socket) dispatch(c *call, r *http.Request) error {
	defer s.requests.Add(-1)
	if s.requests.Add(1) > maxRequests {
		return errs.E(errs.Busy, "", "", "this container already has %d requests in progress on Docker's socket", maxRequests)
	}
	for _, route := range routes() {
		match := route.path.FindStringSubmatch(r.URL.Path)
		if match != nil && (r.Method == http.MethodGet || r.Method == http.MethodHead && strings.HasSuffix(r.URL.Path, "/_ping")) {
			c.subject = match[len(match)-1]
			return route.handle(s, c)
		}
	}
	return errs.E(errs.Permission, "", "", "%.20s %.200q is not available: Unum's Docker socket is read-only, and has only containers, networks, events, logs and statistics",
		r.Method, r.URL.Path)
}

func statusOf(err error) int {
	switch errs.ClassOf(err) {
	case errs.Invalid, errs.TooLarge:
		return http.StatusBadRequest
	case errs.Permission:
		return http.StatusForbidden
	case errs.NotFound:
		return http.StatusNotFound
	case errs.Busy, errs.Unavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
