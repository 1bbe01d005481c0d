package node

import (
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/gateway/console"
	"github.com/unum-os/unum/internal/member/rekey"
	"github.com/unum-os/unum/internal/member/signon"
)

// openSignOn builds the logins through identity providers.
func openSignOn(s *serverParts) (feature, error) {
	s.provided.signOn = signon.New(signon.Config{Log: s.log("signon"), Key: s.key, Clock: s.cfg.Clock, State: s.state, Callers: s.callers,
		ConsoleRedirects: func() []string { return console.Redirects(s.cfg.ConsoleAddr, s.hostname(s.id)) }})
	s.authority.SetProviders(s.provided.signOn)
	api.RegisterSignOnServer(s.calls, s.provided.signOn)
	return feature{}, nil
}

// openRekeying lets administrators replace the keys.
func openRekeying(s *serverParts) (feature, error) {
	s.holder.VouchWith(s.keys().Current)
	api.RegisterRekeyingServer(s.calls, &rekey.Server{State: s.state, Alive: s.tracker.Alive, Callers: s.callers})
	return feature{}, nil
}
