package console

import (
	"context"
	"encoding/base64"
	"net/http"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
)

// signOnLife is how long a session from single sign-on lasts. The provider is then asked again.
const signOnLife = time.Hour

// SignOn logs users in through the cluster's identity provider.
type SignOn interface {
	// Enabled does not wait.
	Enabled() bool
	Begin(ctx context.Context, remoteAddr string) (SignOnStep, error)
	// Finish returns the user, or else the next SignOnStep.Pending.
	Finish(ctx context.Context, remoteAddr string, pending []byte) (socket.Cred, []byte, error)
}

// SignOnStep tells the page what to do: to show the code and ask again, or to use the link's token.
type SignOnStep struct {
	Pending  []byte `json:"pending,omitempty"`
	URL      string `json:"url,omitempty"`
	Code     string `json:"code,omitempty"`
	Interval int64  `json:"interval,omitempty"` // milliseconds
	Link     string `json:"link,omitempty"`
}

func (s *Server) signOnEnabled() bool { return s.cfg.SignOn != nil && s.cfg.SignOn.Enabled() }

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
		return s.cfg.SignOn.Begin(ctx, r.RemoteAddr)
	}
	pending, _ := base64.StdEncoding.DecodeString(bearer(r)) // Finish refuses what is malformed
	cred, next, err := s.cfg.SignOn.Finish(ctx, r.RemoteAddr, pending)
	if errs.Has(err, errs.Busy) || errs.Has(err, errs.Unavailable) { // the page asks again until the code expires
		return SignOnStep{Pending: pending}, nil
	}
	if step.Pending = next; err == nil && next == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		step.Link = s.addLinkLocked(cred, signOnLife)
	}
	return step, err
}
