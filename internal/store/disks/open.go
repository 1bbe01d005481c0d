package disks

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// openWait is how long Open waits for the disks to load. It is far below the time for which a mount waits for its daemon.
	openWait = 5 * time.Second
	// extraCache is the memory in bytes that the indexes of all extra disks share.
	extraCache = 64 << 20
	// minCache is the memory in bytes that each of them gets at least.
	minCache = 4 << 20
)

// Config describes a node's extra disks. Paths are clean.
type Config struct {
	Dir    string // the data directory
	Mount  string // of the shared file system, which cannot hold a disk; may be empty
	Owner  Owner
	Add    []string // used in addition to those of the manifest
	Retire []string // emptied and forgotten; overrides Add
	// ExtraOnly keeps blocks off the primary disk while any extra disk can be written to.
	ExtraOnly bool
	// Reserve is the free space of the primary disk below which the others' does not count, so that writers stop
	// before the metadata runs out of space.
	Reserve int64
	// Rescue opens disks at any path, without testing them. FS must not write to them.
	Rescue bool
	// Complete makes Open wait until all disks have loaded, as Rescue does.
	Complete bool
	// Explain, if set, adds advice to the error with which the primary store fails to load.
	Explain func(error) error
	// Protect, if set, unlocks or encrypts the node's directory on an extra disk before that is used.
	Protect func(dir string) error
	// Unpaged and Matches are those of segment.Config, for the extra disks. A block that does not match is not moved either.
	Unpaged bool
	Matches func(segment.Name, []byte) bool
	FS      disk.FS
	Log     *slog.Logger

	// Tests replace these.
	device                func(string) (uint64, error)
	probeEvery, hangAfter time.Duration
}

// Single returns the Set of one store, or nil for nil.
func Single(primary *segment.Store) *Set {
	if primary == nil {
		return nil
	}
	m := newMember("")
	m.primary, m.store = true, primary
	return &Set{primary: primary, members: []*member{m}}
}

// Open adds the extra disks to the primary disk's store. The Set owns that store, and closes it if Open fails.
// Stores that take long to load continue in the background.
func Open(primary *segment.Store, cfg Config) (*Set, error) {
	if cfg.device == nil {
		cfg.device = deviceOf
	}
	if cfg.Protect == nil {
		cfg.Protect = func(string) error { return nil }
	}
	cfg.probeEvery, cfg.hangAfter = cmp.Or(cfg.probeEvery, probeEvery), cmp.Or(cfg.hangAfter, hangAfter)
	s := Single(primary)
	s.cfg, s.members[0].path = cfg, cfg.Dir
	if err := s.open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Set) open() (err error) {
	if s.known, err = readManifest(s.cfg.FS, s.cfg.Dir); err != nil {
		return err
	}
	if err := s.list(); err != nil {
		return err
	}
	ctx := context.Background()
	if !s.cfg.Rescue && !s.cfg.Complete {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, openWait)
		defer cancel()
	}
	if err := s.openExtra(ctx); err != nil {
		return err
	}
	_ = s.primary.Await(ctx) // only its failure matters
	return s.explain(s.primary.Status().Failure)
}

func (s *Set) explain(err error) error {
	if err != nil && s.cfg.Explain != nil {
		return s.cfg.Explain(err)
	}
	return err
}

// openExtra opens the extra disks, and waits for their stores until ctx ends.
func (s *Set) openExtra(ctx context.Context) error {
	s.removeIndexes()
	if s.single() {
		return nil
	}
	if !s.cfg.Rescue {
		if err := s.checkDevices(); err != nil {
			return err
		}
	}
	s.eachExtra(func(m *member) error { return m.do(s.cfg.hangAfter, func() error { return s.checkOwner(m) }) })
	if err := s.refusal(); err != nil { // before any disk is written to
		return err
	}
	s.eachExtra(func(m *member) error { return s.openStore(ctx, m) })
	if err := s.refusal(); err != nil {
		return err
	}
	// Retiring disks come last, so that reads and claims prefer the copies that stay.
	var staying, retiring []*member
	before := maps.Clone(s.known)
	for _, m := range s.members {
		if !m.primary && m.working() {
			s.known[m.path] = s.cfg.Owner
		}
		if m.retiring {
			retiring = append(retiring, m)
		} else {
			staying = append(staying, m)
		}
	}
	s.members = append(staying, retiring...)
	if maps.Equal(before, s.known) {
		return nil
	}
	return s.saveManifest()
}

func (s *Set) saveManifest() error {
	path := filepath.Join(s.cfg.Dir, fileManifest)
	return errs.Wrap(writeJSON(s.cfg.FS, path, s.known), "save", path)
}

// list creates the members: first those of the manifest, so that a conflict is blamed on the new disk.
func (s *Set) list() error {
	paths := slices.Sorted(maps.Keys(s.known))
	for _, p := range s.cfg.Retire {
		// A misspelt path must not look like a disk that has been retired.
		if !slices.Contains(paths, p) {
			s.unknown = append(s.unknown, p)
		}
	}
	for _, p := range s.cfg.Add {
		if _, known := s.known[p]; known || slices.Contains(s.cfg.Retire, p) {
			continue
		}
		for _, own := range []string{s.cfg.Dir, s.cfg.Mount} {
			if own != "" && nested(p, own) {
				return errs.E(errs.Invalid, "add disk", p, "it and %s are nested", own)
			}
		}
		paths = append(paths, p)
	}
	if err := CheckPaths(paths); err != nil {
		return errs.E(errs.Invalid, "add disks", "", "%v", err)
	}
	for _, p := range paths {
		m := newMember(p)
		m.retiring, m.recorded = slices.Contains(s.cfg.Retire, p), s.known[p]
		s.members = append(s.members, m)
	}
	return nil
}

// eachExtra runs f for all working extra disks at once, and takes out those for which it fails.
func (s *Set) eachExtra(f func(*member) error) {
	var wg sync.WaitGroup
	for _, m := range s.members[1:] {
		if m.working() {
			wg.Go(func() {
				if err := f(m); err != nil {
					m.takeOut(err)
				}
			})
		}
	}
	wg.Wait()
}

// refusal returns an error if a new disk is unusable.
func (s *Set) refusal() error {
	for _, m := range s.members[1:] {
		if _, known := s.known[m.path]; !known && !m.working() {
			if e, ok := errors.AsType[*errs.Error](context.Cause(m.life)); ok && e.Remedy != "" {
				return errs.E(errs.Invalid, "add disk", m.path, "%s", errs.Line(e)).WithRemedy("%s", e.Remedy)
			}
			return errs.E(errs.Invalid, "add disk", m.path, "%v", context.Cause(m.life)).
				WithRemedy("mount an unused disk there, or remove the path from the setting disks; then sudo unum up -d")
		}
	}
	return nil
}

// checkDevices takes out the disks that are not file systems of their own.
func (s *Set) checkDevices() error {
	dev, err := s.cfg.device(s.cfg.Dir)
	if err != nil {
		return errs.Wrap(err, "stat", s.cfg.Dir)
	}
	seen := map[uint64]string{dev: s.cfg.Dir}
	for _, m := range s.members[1:] {
		dev, err := call(m, s.cfg.hangAfter, func() (uint64, error) { return mounted(s.cfg.device, m.path) })
		switch {
		case err != nil:
			m.takeOut(err)
		case seen[dev] != "":
			m.takeOut(fmt.Errorf("it is the same file system as %s", seen[dev]))
		default:
			seen[dev] = m.path
		}
	}
	return nil
}

// checkOwner accepts an unused disk, this node's, and that of the node which it replaced in the same data directory.
func (s *Set) checkOwner(m *member) error {
	exists, err := disk.Exists(s.cfg.FS, OwnDir(m.path))
	if exists {
		err = s.cfg.Protect(OwnDir(m.path))
	}
	if err != nil {
		return err
	}
	found, err := readMarker(s.cfg.FS, m.path)
	switch {
	case err != nil:
		return err
	case found == Owner{}:
		return s.checkUnmarked(m)
	case found.Cluster != s.cfg.Owner.Cluster:
		return fmt.Errorf("it belongs to another cluster, %q", found.Cluster)
	case found != s.cfg.Owner && found != m.recorded:
		return fmt.Errorf("it belongs to node %v", found.Node)
	}
	return nil
}

// checkUnmarked refuses a directory with other files, such as a data directory, which erase would delete.
func (s *Set) checkUnmarked(m *member) error {
	if m.retiring {
		return errors.New("its marker is gone")
	}
	dir := OwnDir(m.path)
	if exists, err := disk.Exists(s.cfg.FS, dir); !exists {
		return err
	}
	names, err := s.cfg.FS.List(dir)
	for _, name := range names {
		if name != dirBlocks && name != fileProbe && name != fileMarker+".new" {
			return fmt.Errorf("%s already holds other files, such as %q", dir, name)
		}
	}
	return err
}

// mark makes the disk this node's.
func (s *Set) mark(m *member) error {
	d, dir := s.cfg.FS, OwnDir(m.path)
	if found, err := readMarker(d, m.path); err != nil || found == s.cfg.Owner {
		return err
	}
	if err := d.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := s.cfg.Protect(dir); err != nil {
		return err
	}
	if err := disk.SyncDir(d, m.path); err != nil {
		return err
	}
	return writeJSON(d, filepath.Join(dir, fileMarker), s.cfg.Owner)
}

func (s *Set) indexDir(m *member) string {
	sum := sha256.Sum256([]byte(m.path))
	return filepath.Join(s.primary.Dir(), indexRoot, hex.EncodeToString(sum[:8]))
}

// outMark is a file that exists from when a disk is taken out until it has returned.
func (s *Set) outMark(m *member) string { return s.indexDir(m) + ".out" }

// removeIndexes removes the databases of disks that the node no longer has. They only take space.
func (s *Set) removeIndexes() {
	root := filepath.Join(s.primary.Dir(), indexRoot)
	names, _ := s.cfg.FS.List(root)
	for _, name := range names {
		path := filepath.Join(root, name)
		if !slices.ContainsFunc(s.members[1:], func(m *member) bool { return path == s.indexDir(m) || path == s.outMark(m) }) {
			_ = s.cfg.FS.RemoveAll(path)
		}
	}
}

// openStore opens a disk's store, and waits for it until ctx ends. Loading can take any time, so probes decide whether
// the disk hangs.
func (s *Set) openStore(ctx context.Context, m *member) (err error) {
	if err := m.do(s.cfg.hangAfter, func() error { return s.mark(m) }); err != nil {
		return err
	}
	if root := filepath.Dir(s.indexDir(m)); s.cfg.FS.MkdirAll(root, 0o700) == nil { // or else the index stays in memory
		_ = disk.SyncDir(s.cfg.FS, s.primary.Dir())
	}
	m.store, err = call(m, s.cfg.hangAfter, func() (*segment.Store, error) {
		return segment.Start(segment.Config{Dir: storeDir(m.path), FS: s.cfg.FS, Log: s.cfg.Log, Unpaged: s.cfg.Unpaged, Matches: s.cfg.Matches,
			IndexDir: s.indexDir(m), IndexCache: max(extraCache/int64(len(s.members)-1), minCache)})
	})
	if err != nil {
		return err
	}
	for write := true; m.working(); write = false {
		if !s.cfg.Rescue {
			s.probe(m, write)
		}
		st := m.store.Status()
		if st.Failure != nil {
			return st.Failure
		} else if st.Loading == "" || ctx.Err() != nil {
			break
		}
		select {
		case <-st.Changed:
		case <-ctx.Done():
		case <-time.After(s.cfg.probeEvery):
		}
	}
	return m.do(s.cfg.hangAfter, func() error { return m.measure(s.cfg.FS) })
}

// Await waits until the working disks have loaded. It fails only when ctx ends.
func (s *Set) Await(ctx context.Context) error {
	for _, m := range s.members {
		for m.working() {
			st := m.store.Status()
			if st.Loading == "" {
				break
			}
			select {
			case <-st.Changed:
			case <-m.life.Done():
			case <-ctx.Done():
				return s.Ready()
			}
		}
	}
	return nil
}

// Ready returns an error of class Unavailable while a working disk is loading. Its blocks are unknown until then.
func (s *Set) Ready() error {
	for _, m := range s.members {
		if what := m.loading(); what != "" {
			return errs.E(errs.Unavailable, "use disk", m.path, "%s", what)
		}
	}
	return nil
}

// Close closes the stores. It does not wait for disks that are out.
func (s *Set) Close() error {
	s.eachExtra(func(m *member) error {
		if m.store == nil {
			return nil
		}
		return m.do(s.cfg.hangAfter, m.store.Close)
	})
	for _, m := range s.members[1:] {
		m.release()
	}
	return s.primary.Close()
}
