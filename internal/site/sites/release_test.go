package sites

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// The fields of a mirror's request that tell the releases apart.
type (
	olderPull struct {
		Volume string `cbor:"1,keyasint"`
	}
	release05Pull struct {
		Volume string `cbor:"1,keyasint"`
		Keeps  bool   `cbor:"8,keyasint"`
	}
)

// unversionedSite answers like a site without methodVersion that decodes a mirror's request as Q. Its cluster has no
// leader for the first requests.
func unversionedSite[Q any](leaderless int) sitelink.Handler {
	return func(_ context.Context, method string, request []byte) (any, func(io.Writer) error, error) {
		if method != "mirror.pull" {
			return nil, nil, errs.E(errs.NotSupported, "", "", "its release has no such method")
		}
		if leaderless--; leaderless >= 0 {
			return nil, nil, errNoLeader
		}
		if err := wire.Unmarshal(request, new(Q)); err != nil {
			return nil, nil, err
		}
		return nil, nil, errs.E(errs.Unauthorized, "", "", "the volume is not granted")
	}
}

// connect returns the two ends of a link. The other site answers with h, and the caller serves ours.
func connect(t *testing.T, h sitelink.Handler) (ours, theirs *sitelink.Session) {
	a, b := net.Pipe()
	ours, theirs = sitelink.NewSession(a, true), sitelink.NewSession(b, false)
	var wg sync.WaitGroup
	wg.Go(func() { theirs.Serve(t.Context(), h) })
	t.Cleanup(func() { ours.Close(); wg.Wait() })
	return ours, theirs
}

func TestSupportedReleasesAreAccepted(t *testing.T) {
	for name, h := range map[string]sitelink.Handler{"release 0.5": unversionedSite[release05Pull](0), "this release": new(peer).handle} {
		t.Run(name, func(t *testing.T) {
			ours, _ := connect(t, h)
			if err := checkRelease(t.Context(), ours); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestOlderSiteIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Service{cfg: Config{Log: slog.New(slog.DiscardHandler)}, term: t.Context(), handlers: map[string]Handler{
			methodOffer: func(context.Context, *Link, []byte) (any, func(io.Writer) error, error) {
				t.Error("a call has reached its handler")
				return nil, nil, nil
			}}}
		p := s.newPeer(&Link{Name: "b"})
		s.peers = []*peer{p}
		ours, theirs := connect(t, unversionedSite[olderPull](2))
		go p.serve(t.Context(), ours)
		if err := theirs.Call(t.Context(), methodOffer, struct{}{}, new(Offer)); err == nil || !strings.Contains(errs.Line(err), "upgrade your site") {
			t.Errorf("its call: %v", err)
		}
		if _, err := p.await(t.Context()); err == nil || !strings.Contains(errs.Line(err), "upgrade that site") {
			t.Errorf("our call: %v", err)
		}
		time.Sleep(downAfter)
		if _, down := s.Known(); !strings.Contains(down["b"], "upgrade that site") {
			t.Errorf("the health condition: %v", down)
		}
	})
}
