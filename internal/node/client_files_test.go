package node

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

// A client is sent the volumes' settings, and knows them before it has a network again.
func TestClientCatalog(t *testing.T) {
	t.Parallel()
	n1, _ := founded(t)
	ctx := asRoot(t.Context(), n1)
	cfg := joinClient(t, n1, clock.Real)
	c, stop := start(t, cfg)
	settled(t, c, 2)
	v := addVolume(t, ctx, n1, "v")
	if err := c.catalog.AwaitVolume(ctx, v); err != nil {
		t.Fatal(err)
	}
	fastest := time.Hour
	for _, offline := range []bool{true, false, true} {
		if err := n1.fs.volumes.Update(ctx, v, func(s *catalog.VolumeSettings) { s.Offline = offline }); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		testenv.Await(t, "the client knows the setting", func() bool { return c.catalog.Settings(v).Offline == offline })
		fastest = min(fastest, time.Since(began))
	}
	if fastest > 3*time.Second {
		t.Errorf("each change waited for the periodic fetch: %v", fastest)
	}
	stop()
	for _, intact := range []bool{true, false} {
		_, stop = start(t, cfg, func(c *Node) {
			if _, known := c.catalog.Volume(v); known != intact || c.catalog.Settings(v).Offline != intact {
				t.Errorf("intact %v: it starts with %+v", intact, c.catalog.Settings(v))
			}
		})
		stop()
		if err := os.Truncate(cfg.dir().Join(datadir.FileCatalog), 20); err != nil {
			t.Fatal(err)
		}
	}
}

// A client logs in, keeps its login and renews it by the cluster's clock.
func TestClientClockIsADayWrong(t *testing.T) {
	t.Parallel()
	for _, off := range []time.Duration{25 * time.Hour, -25 * time.Hour} {
		cfg, cluster, own := config(t), &clock.Shifted{}, &clock.Shifted{}
		cfg.Clock = cluster
		if err := errors.Join(Found(cfg), own.Set(off, 0)); err != nil {
			t.Fatal(err)
		}
		n1, _ := start(t, cfg)
		settled(t, n1, 1)
		cfg = joinClient(t, n1, own)
		c, stop := start(t, cfg)
		settled(t, c, 2)
		user(t, t.Context(), n1, c)
		stop()
		if err := errors.Join(cluster.Set(2*time.Hour, 0), own.Set(off+2*time.Hour, 0)); err != nil {
			t.Fatal(err)
		}
		c, _ = start(t, cfg)
		testenv.Await(t, "the credential is renewed", func() bool {
			l := c.logins.Of(5000)
			return l != nil && l.Credential.Expires > cluster.Wall().UnixNano()
		})
	}
}

// joinClient joins a client node without starting it.
func joinClient(t *testing.T, n1 *Node, c clock.Clock) Config {
	t.Helper()
	cfg := config(t)
	cfg.Clock = c
	token, err := n1.callers.NewToken(asRoot(t.Context(), n1), 0, 0, state.RoleClient)
	if err == nil {
		err = Join(t.Context(), cfg, n1.cfg.Addr, token)
	}
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func TestUnpublishedFileKeepsANodeFromLeaving(t *testing.T) {
	t.Parallel()
	n, _ := founded(t)
	local := n.cfg.dir().Join("copy")
	if err := errors.Join(os.WriteFile(local, nil, 0o600), n.store.lost.Link(local, "/soft/f")); err != nil {
		t.Fatal(err)
	}
	kept := n.store.lost.Summary().FirstPlain
	testenv.Await(t, "the status names the file", func() bool { return strings.Contains(n.monitor.Status(t.Context()).String(), kept) })
	if err := n.leaver.Leave(t.Context(), func(string) {}); !errs.Has(err, errs.Busy) {
		t.Errorf("leave: %v", err)
	}
	if err := errors.Join(os.Remove(kept), n.checkSent()); err != nil {
		t.Errorf("after the file's removal: %v", err)
	}
}
