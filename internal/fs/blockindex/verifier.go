package blockindex

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

const (
	// verifyEvery is the interval between the starts of two passes over a node's replicas.
	verifyEvery = 30 * 24 * time.Hour
	// verifyPoll is the pause after the node's start, and between looks at whether a pass is due.
	verifyPoll = 10 * time.Minute
	// verifyKeys is how many keys one step reads.
	verifyKeys = 1024
	// verifyPause is the least pause after a step, which bounds the pace to about 10,000 keys a second.
	verifyPause = 100 * time.Millisecond
	// verifyRest is how many times longer the verifier rests than it works, at least.
	verifyRest = 19
	// rebuildPoll is the pause between attempts to start a rebuild, and between looks at whether it has ended.
	rebuildPoll = 5 * time.Second
)

// VerifierConfig holds the dependencies of a Verifier.
type VerifierConfig struct {
	Log *slog.Logger
	DB  *claimdb.DB
	// Replicas lists in ascending order the volumes that have a replica on this node, open or not.
	Replicas func() []ids.Volume
	// View calls f with one moment of the local replica.
	View func(v ids.Volume, f func(meta.View) error) error
	// Rebuild makes all replicas discard their index, and returns when the local one has.
	Rebuild func(ctx context.Context, v ids.Volume) error
}

// Verifier compares the block index of each local replica with its extents, because a missing reference would make the
// holders drop a block. It has a wrong index rebuilt, and distrusts it until a further comparison succeeds.
type Verifier struct {
	cfg         VerifierConfig
	found       chan struct{} // a wrong index
	every, poll time.Duration // verifyEvery and verifyPoll, except in tests

	mu    sync.Mutex
	state claimdb.Verification
}

// NewVerifier continues where the node's last process has stopped.
func NewVerifier(cfg VerifierConfig) (*Verifier, error) {
	state, err := cfg.DB.Verification()
	if state.Wrong == nil {
		state.Wrong = map[ids.Volume]bool{}
	}
	return &Verifier{cfg: cfg, found: make(chan struct{}, 1), every: verifyEvery, poll: verifyPoll, state: state}, err
}

// Trust returns an error of class Busy if the local replica's index must not answer the holders.
func (vf *Verifier) Trust(v ids.Volume) error {
	if _, wrong := vf.snapshot().Wrong[v]; wrong {
		return errs.E(errs.Busy, "", "", "the index of volume %d is wrong, and has not been rebuilt yet", v).WithRemedy("unum status")
	}
	return nil
}

// wrong lists the volumes that Trust refuses.
func (vf *Verifier) wrong() []ids.Volume { return slices.Sorted(maps.Keys(vf.snapshot().Wrong)) }

// snapshot returns the state, which the caller must not change.
func (vf *Verifier) snapshot() claimdb.Verification {
	vf.mu.Lock()
	defer vf.mu.Unlock()
	return vf.state
}

// change stores a new state. If the database fails, the node stops.
func (vf *Verifier) change(f func(*claimdb.Verification)) {
	vf.mu.Lock()
	defer vf.mu.Unlock()
	vf.state.Wrong = maps.Clone(vf.state.Wrong)
	f(&vf.state)
	_ = vf.cfg.DB.SaveVerification(vf.state)
}

// Run verifies until ctx ends.
func (vf *Verifier) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { vf.rebuilds(ctx) })
	for clock.Sleep(ctx, vf.poll) {
		if s := vf.snapshot(); s.Began == 0 || s.Done && time.Since(time.Unix(s.Began, 0)).Abs() >= vf.every {
			vf.change(func(s *claimdb.Verification) { *s = claimdb.Verification{Began: time.Now().Unix(), Wrong: s.Wrong} })
		}
		if !vf.snapshot().Done {
			vf.pass(ctx)
		}
	}
}

// pass continues the pass to its end. It skips an index that is being built, and a replica that it cannot read.
func (vf *Verifier) pass(ctx context.Context) {
	at := vf.snapshot()
	for _, v := range vf.cfg.Replicas() {
		if v < at.Volume || vf.Trust(v) != nil {
			continue
		}
		var from []byte
		if v == at.Volume {
			from = at.From
		}
		lacking, err := vf.verify(ctx, v, from, func(next []byte) {
			vf.change(func(s *claimdb.Verification) { s.Volume, s.From = v, next })
		})
		switch {
		case lacking != "":
			vf.cfg.Log.Error("a volume's block index is wrong and will be rebuilt; please report this bug", "volume", uint64(v), "lacks", lacking)
			vf.change(func(s *claimdb.Verification) { s.Wrong[v] = false })
			_ = vf.cfg.DB.Sync() // as in change
			select {
			case vf.found <- struct{}{}:
			default:
			}
		case ctx.Err() != nil:
			return
		case err != nil && !errs.Has(err, errs.Busy) && !errs.Has(err, errs.NotFound):
			vf.cfg.Log.Warn("cannot verify a volume's block index", "volume", uint64(v), "err", err)
		}
		vf.change(func(s *claimdb.Verification) { s.Volume, s.From = v+1, nil })
	}
	vf.change(func(s *claimdb.Verification) { s.Done = true })
}

// verify compares one replica from a position on, and reports each further position.
func (vf *Verifier) verify(ctx context.Context, v ids.Volume, from []byte, reached func(next []byte)) (lacking string, err error) {
	for {
		began := time.Now()
		err = vf.cfg.View(v, func(view meta.View) (err error) {
			lacking, from, err = view.VerifyReferences(from, verifyKeys)
			return err
		})
		if lacking != "" {
			return lacking, nil
		}
		if err == nil && from != nil {
			reached(from)
		}
		clock.Sleep(ctx, max(verifyPause, verifyRest*time.Since(began)))
		if err = cmp.Or(err, ctx.Err()); err != nil || from == nil {
			return "", err
		}
	}
}

// rebuilds has each wrong index rebuilt once, and verifies it again, until ctx ends.
func (vf *Verifier) rebuilds(ctx context.Context) {
	for {
		var again <-chan time.Time
		pause := vf.poll // if a new index is wrong too, only an administrator can help
		for _, v := range vf.wrong() {
			if err := vf.rebuild(ctx, v); err != nil {
				vf.cfg.Log.Debug("a wrong block index is not rebuilt yet", "volume", uint64(v), "err", err)
				pause = rebuildPoll
			}
		}
		if len(vf.wrong()) > 0 {
			again = time.After(pause)
		}
		select {
		case <-ctx.Done():
			return
		case <-vf.found:
		case <-again:
		}
	}
}

func (vf *Verifier) rebuild(ctx context.Context, v ids.Volume) error {
	if slices.Contains(vf.cfg.Replicas(), v) {
		if !vf.snapshot().Wrong[v] {
			if err := vf.cfg.Rebuild(ctx, v); err != nil {
				return err
			}
			vf.change(func(s *claimdb.Verification) { s.Wrong[v] = true })
		}
		if lacking, err := vf.verify(ctx, v, nil, func([]byte) {}); lacking != "" || err != nil {
			return err
		}
		vf.cfg.Log.Info("a wrong block index has been rebuilt", "volume", uint64(v))
	}
	vf.change(func(s *claimdb.Verification) { delete(s.Wrong, v) })
	return nil
}
