package console

import (
	"context"
	"encoding/base64"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
)

const (
	// signOnLife is how long a session from single sign-on lasts. The provider is then asked again.
	signOnLife = time.Hour
	// maxResponse bounds the bytes of the provider's response, which has arrived in a request's header.
	maxResponse = maxHeader
)

// SignOn logs users in through the cluster's identity provider.
type SignOn interface {
	// Enabled does not wait.
	Enabled() bool
	// Begin takes the address that the provider may send the browser back to.
	Begin(ctx context.Context, remoteAddr, redirect string) (SignOnStep, error)
	// Finish returns the user, or else the next SignOnStep.Pending. response is the query that the browser has returned with, if any.
	Finish(ctx context.Context, remoteAddr string, pending []byte, response string) (socket.Cred, []byte, error)
}

// SignOnStep tells the page what to do: to go to the provider, to show the code and ask again, or to use the link's token.
type SignOnStep struct {
	Pending  []byte `json:"pending,omitempty"`
	URL      string `json:"url,omitempty"`
	Redirect bool   `json:"redirect,omitempty"` // the page goes to URL, and the provider sends it back
	Code     string `json:"code,omitempty"`
	Interval int64  `json:"interval,omitempty"` // milliseconds
	Link     string `json:"link,omitempty"`
}

func (s *Server) signOnEnabled() bool { return s.cfg.SignOn != nil && s.cfg.SignOn.Enabled() }

// Redirects returns the usual addresses of a console that listens at addr, as a provider must know them.
func Redirects(addr, hostname string) []string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil
	}
	at := func(scheme, host, defaultPort string) string { // browsers omit the default port, and use lower case
		return scheme + "://" + strings.TrimSuffix(net.JoinHostPort(strings.ToLower(host), port), ":"+defaultPort) + "/"
	}
	switch ip := net.ParseIP(host); {
	case ip.IsLoopback(), strings.EqualFold(host, "localhost"):
		return slices.Compact([]string{at("http", "localhost", "80"), at("http", host, "80")})
	case ip.IsUnspecified(), host == "":
		host = hostname
	}
	return []string{at("https", host, "443")}
}

// listenForSignOn keeps the listener open while users can log in without a link, until ctx ends.
func (s *Server) listenForSignOn(ctx context.Context) {
	for failing := false; clock.Sleep(ctx, 2*sweepEvery); {
		if s.cfg.Addr == "" || !s.signOnEnabled() {
			continue
		}
		s.mu.Lock()
		s.needed = s.cfg.Clock.Now()
		err := s.listenLocked()
		s.mu.Unlock()
		if err != nil && !failing {
			s.cfg.Log.Warn("cannot open the console for single sign-on", "err", errs.Line(err))
		}
		failing = err != nil
	}
}

func (s *Server) serveSignOn(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), queryLimit)
	defer cancel()
	if step, err := s.signOnStep(ctx, r); err != nil {
		writeError(w, http.StatusForbidden, err)
	} else {
		writeJSON(w, http.StatusOK, step)
	}
}

func (s *Server) signOnStep(ctx context.Context, r *http.Request) (step SignOnStep, _ error) {
	if !s.signOnEnabled() {
		return step, errs.E(errs.NotSupported, "", "", "this console has no single sign-on")
	}
	if r.PathValue("step") == "begin" {
		// The page can finish only at the origin where it began. serveHTTP has checked that the host is this console.
		return s.cfg.SignOn.Begin(ctx, r.RemoteAddr, originOf(r)+"/")
	}
	response, err := io.ReadAll(io.LimitReader(r.Body, maxResponse))
	if err != nil {
		return step, errs.Wrap(err, "read the provider's response", "")
	}
	pending, _ := base64.StdEncoding.DecodeString(bearer(r)) // Finish refuses what is malformed
	cred, next, err := s.cfg.SignOn.Finish(ctx, r.RemoteAddr, pending, string(response))
	if len(response) == 0 && (errs.Has(err, errs.Busy) || errs.Has(err, errs.Unavailable)) { // the page asks again until the device code expires
		return SignOnStep{Pending: pending}, nil
	}
	if step.Pending = next; err == nil && next == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		step.Link = s.addLinkLocked(cred, signOnLife)
	}
	return step, err
}
