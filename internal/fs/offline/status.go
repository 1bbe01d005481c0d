package offline

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
)

// returnGrace is for how long Sync waits for a network that has just come back.
const returnGrace = 3 * time.Second

// State says how a volume is served.
type State string

// The states. In all but Connected, programs work on this machine's copy.
const (
	Connected     State = "connected"
	Offline       State = "offline"
	Weak          State = "weak-link"
	Reintegrating State = "reintegrating"
	Blocked       State = "blocked" // the cluster answers, but Status.Problem keeps the volume from connecting
)

// Status describes a volume. All paths in this file start at the root of the file system.
type Status struct {
	Volume     ids.Volume
	Name       string // its number, if it was deleted and another volume has its name
	FormerName string // set in that case
	Path       string // empty if this machine has not used it yet
	State      State
	// Changes and Bytes are waiting to be sent.
	Changes   int
	Bytes     int64
	Conflicts int
	Cached    int64 // bytes on this disk
	Problem   error
}

// Status describes the volumes that allow offline work or have changes left. It does not use the network.
func (t *Tree) Status() (list []Status) {
	for _, v := range t.all() {
		s := Status{Volume: v.id, Name: v.name(), Conflicts: len(v.local.Conflicts.List()), Cached: v.local.Evictor.Usage()}
		if last := v.local.Name(""); last != s.Name {
			s.FormerName = last
		}
		if v.id == 0 || v.local.Route() != nil {
			s.Path = v.path("/")
		}
		s.Changes, s.Bytes = v.local.Reintegrator.Backlog()
		s.State, s.Problem = v.state()
		list = append(list, s)
	}
	return list
}

func (v *volume) name() string {
	volumes := v.t.cfg.Volumes()
	name := v.local.Name(volumes[v.id].Name)
	for id, other := range volumes {
		if id != v.id && other.Name == name {
			name = ""
		}
	}
	return cmp.Or(name, fmt.Sprint(uint32(v.id)))
}

func (v *volume) state() (State, error) {
	link := v.t.link.quality(clock.Now())
	v.mu.Lock()
	coherent, problem := v.coherent, v.problem
	v.mu.Unlock()
	switch {
	case coherent:
		return Connected, nil
	case link == down:
		return Offline, nil
	case problem != nil:
		return Blocked, v.explain(problem)
	case link == weak:
		return Weak, nil
	}
	return Reintegrating, nil
}

// explain completes the path in a refusal.
func (v *volume) explain(err error) error {
	if r, ok := errors.AsType[*localcopy.RefusedError](err); ok {
		return &localcopy.RefusedError{Path: v.path(r.Path), Err: r.Err}
	}
	return err
}

// Damage returns an error for each cache that could not be opened. Such a cache may hold changes that were never sent.
func (t *Tree) Damage() []error {
	t.mu.Lock()
	list := slices.Collect(maps.Values(t.failed))
	t.mu.Unlock()
	names, _ := t.cfg.FS.List(t.cfg.Dir) // it need not exist
	for _, name := range names {
		if strings.Contains(name, damagedMark) {
			list = append(list, errs.E(errs.Corrupt, "open offline cache", t.cfg.FS.PathJoin(t.cfg.Dir, name), "it is damaged, and any unsent changes in it are missing"))
		}
	}
	return list
}

// Sync returns when the cluster has all changes that were made before the call, and retries refused ones for that. Where
// possible, the volumes are connected afterwards. It fails if there are changes that cannot be sent now.
func (t *Tree) Sync(ctx context.Context) (err error) {
	for _, v := range t.all() {
		err = errors.Join(err, errs.Wrap(v.explain(v.sync(ctx)), "send the changes in volume", v.name()))
	}
	return err
}

func (v *volume) sync(ctx context.Context) error {
	if v.connected.current() != nil && !v.local.Clean() {
		if err := v.local.Follower.Flush(ctx); err != nil && v.connected.current() != nil && !v.cluster.Lost() {
			return err
		}
	}
	if v.connected.current() != nil && v.cluster.Lost() {
		v.disconnect(sessionLost)
	}
	for end := clock.Now().Add(returnGrace); v.t.link.quality(clock.Now()) == down && clock.Now().Before(end) && ctx.Err() == nil; {
		clock.Sleep(ctx, tick)
	}
	if v.connected.current() == nil {
		v.writeBackMappings(ctx)
	}
	sent, err := v.pass(ctx, true)
	if sent || v.local.Clean() {
		return nil
	}
	return err
}

// Changes lists what is waiting to be sent.
func (t *Tree) Changes() (list []localcopy.Change) {
	for _, v := range t.all() {
		for _, c := range v.local.Reintegrator.Changes() {
			if c.Path = v.path(c.Path); c.From != "" {
				c.From = v.path(c.From)
			}
			list = append(list, c)
		}
	}
	return list
}

// Export writes the changed files as a tar archive.
func (t *Tree) Export(w io.Writer) error {
	archive := tar.NewWriter(w)
	for _, v := range t.all() {
		if err := v.local.Reintegrator.Export(archive, v.path("/")); err != nil {
			return err
		}
	}
	return archive.Close()
}

func (t *Tree) volume(id ids.Volume) (*volume, error) {
	if v := t.of(id.Root()); v != nil {
		return v, nil
	}
	return nil, errs.E(errs.NotFound, "", "", "this machine has no copy of volume %d", id)
}

// Discard drops the changes to a volume that are waiting to be sent.
func (t *Tree) Discard(id ids.Volume) error {
	v, err := t.volume(id)
	if err != nil {
		return err
	}
	if v.connected.current() == nil {
		v.reachable.end() // stops an upload
	}
	err = v.local.Reintegrator.Discard()
	v.setProblem(nil)
	return err
}

// Conflict is a conflict in one of the volumes.
type Conflict struct {
	Volume ids.Volume
	localcopy.Conflict
}

// Conflicts lists the unresolved conflicts.
func (t *Tree) Conflicts() (list []Conflict) {
	for _, v := range t.all() {
		for _, c := range v.local.Conflicts.List() {
			if c.Path = v.path(c.Path); c.Copy != "" {
				c.Copy = v.path(c.Copy)
			}
			list = append(list, Conflict{v.id, c})
		}
	}
	return list
}

// WriteBase writes the version from which both sides of a conflict started.
func (t *Tree) WriteBase(volume ids.Volume, conflict uint64, w io.Writer) error {
	v, err := t.volume(volume)
	if err != nil {
		return err
	}
	return v.local.Conflicts.WriteBase(conflict, w)
}

// Resolved forgets a conflict. It changes no file.
func (t *Tree) Resolved(volume ids.Volume, conflict uint64) error {
	v, err := t.volume(volume)
	if err != nil {
		return err
	}
	return v.local.Conflicts.Resolved(conflict)
}
