package console

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

const (
	// linkLife is how long a login link is valid. It allows for setting up an SSH tunnel.
	linkLife = 5 * time.Minute
	// sessionLife is how long a session lasts at most: a working day.
	sessionLife = 12 * time.Hour
	// sessionIdle is how long a session lasts without a request. A visible page makes one every few seconds.
	sessionIdle = time.Hour
	// maxPerUser bounds the links of a user, and likewise the sessions. A new one displaces the oldest.
	maxPerUser = 16
)

var (
	errLink    = errs.E(errs.Unauthorized, "", "", "a link works only once, and only for %.0f minutes", linkLife.Minutes())
	errSession = errs.E(errs.Unauthorized, "", "", "your session has ended")
)

// tokenHash stands for a token in maps, so that the time of a lookup says nothing about the token.
type tokenHash [sha256.Size]byte

func hashOf(token string) tokenHash { return sha256.Sum256([]byte(token)) }

type link struct {
	cred socket.Cred
	ends clock.Instant
	life time.Duration // of its session
}

type session struct {
	hash   tokenHash
	keys   uint64 // see Account
	cred   socket.Cred
	client *api.Client
	ends   clock.Instant
	ended  chan struct{}

	commands atomic.Int32 // in progress

	// Server.mu guards the rest.
	requests int           // in progress
	used     clock.Instant // when the last one ended
	tickets  map[tokenHash]ticket
}

// Login starts listening, if need be, and returns a link that opens one session for a user of this machine.
func (s *Server) Login(_ context.Context, cred socket.Cred) (url string, expires time.Time, err error) {
	if _, err := s.cfg.Users.Account(cred); err != nil {
		return "", time.Time{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return "", time.Time{}, errs.E(errs.Unavailable, "", "", "the daemon is stopping")
	}
	if err := s.listenLocked(); err != nil {
		return "", time.Time{}, err
	}
	return s.listener.url + "/#login=" + s.addLinkLocked(cred, sessionLife), s.cfg.Clock.Wall().Add(linkLife), nil
}

// addLinkLocked returns the token of a new link.
func (s *Server) addLinkLocked(cred socket.Cred, life time.Duration) string {
	if oldest, full := displaced(s.links, func(l link) (bool, clock.Instant) { return l.cred.UID == cred.UID, l.ends }); full {
		delete(s.links, oldest)
	}
	token := rand.Text()
	s.needed = s.cfg.Clock.Now()
	s.links[hashOf(token)] = link{cred, s.needed.Add(linkLife), life}
	return token
}

// displaced returns the oldest of a user's entries if there are maxPerUser of them.
func displaced[V any](all map[tokenHash]V, about func(V) (own bool, ends clock.Instant)) (oldest tokenHash, full bool) {
	count, first := 0, clock.Instant(0)
	for hash, v := range all {
		if own, ends := about(v); own {
			if count++; count == 1 || ends.Before(first) {
				oldest, first = hash, ends
			}
		}
	}
	return oldest, count >= maxPerUser
}

// redeem exchanges the token of a link for that of a new session.
func (s *Server) redeem(linkToken string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Clock.Now()
	l, ok := s.links[hashOf(linkToken)]
	delete(s.links, hashOf(linkToken))
	if !ok || !now.Before(l.ends) {
		return "", errLink
	}
	client, err := s.cfg.Connect(l.cred)
	if err != nil {
		return "", err
	}
	if oldest, full := displaced(s.sessions, func(ses *session) (bool, clock.Instant) { return ses.cred.UID == l.cred.UID, ses.used }); full {
		s.endLocked(s.sessions[oldest], "the user has too many")
	}
	token := rand.Text()
	ses := &session{hash: hashOf(token), cred: l.cred, client: client, ends: now.Add(l.life), ended: make(chan struct{}), used: now, tickets: map[tokenHash]ticket{}}
	account, _ := s.cfg.Users.Account(l.cred) // check reports an error
	ses.keys, s.sessions[ses.hash] = account.Keys, ses
	s.cfg.Log.Info("console session began", "uid", l.cred.UID)
	return token, nil
}

// find returns the session of a token, or nil.
func (s *Server) find(token string) *session {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sessions[hashOf(token)]
}

// check ends a session that has expired or whose user is disabled, and then fails.
func (s *Server) check(ses *session) (Account, error) {
	account, err := s.cfg.Users.Account(ses.cred)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch now := s.cfg.Clock.Now(); {
	case errs.Has(err, errs.Unauthorized):
		s.endLocked(ses, errs.Line(err))
	case err == nil && account.Keys != ses.keys:
		s.endLocked(ses, "the cluster's keys were replaced")
	case !now.Before(ses.ends), ses.requests == 0 && now.Sub(ses.used) >= sessionIdle:
		s.endLocked(ses, "it expired")
	default:
		return account, err
	}
	return Account{}, errSession
}

// enter admits a request of a session, which may be nil. After success the caller must call leave.
func (s *Server) enter(ses *session) (Account, error) {
	if ses == nil {
		return Account{}, errSession
	}
	account, err := s.check(ses)
	if err != nil {
		return Account{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sessions[ses.hash] != ses {
		return Account{}, errSession
	}
	ses.requests++
	s.running.Add(1)
	return account, nil
}

func (s *Server) leave(ses *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ses.requests--
	ses.used = s.cfg.Clock.Now()
	s.running.Done()
}

func (s *Server) logout(token string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ses := s.sessions[hashOf(token)]; ses != nil {
		s.endLocked(ses, "the user logged out")
	}
}

func (s *Server) endLocked(ses *session, why string) {
	if s.sessions[ses.hash] != ses {
		return
	}
	delete(s.sessions, ses.hash)
	s.needed = s.cfg.Clock.Now()
	close(ses.ended)
	s.running.Go(func() { ses.client.Close() })
	s.cfg.Log.Info("console session ended", "uid", ses.cred.UID, "why", why)
}

// sweep drops what has expired, and stops listening when nothing is left.
func (s *Server) sweep() {
	s.mu.Lock()
	sessions := slices.Collect(maps.Values(s.sessions))
	s.mu.Unlock()
	for _, ses := range sessions {
		s.check(ses)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.cfg.Clock.Now()
	maps.DeleteFunc(s.links, func(_ tokenHash, l link) bool { return !now.Before(l.ends) })
	if len(s.links)+len(s.sessions) == 0 && now.Sub(s.needed) >= linger {
		s.closeLocked()
	}
}
