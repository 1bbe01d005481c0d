package disks

import (
	"context"
	"errors"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// probeEvery is the interval at which the kernel is asked whether an extra disk is still mounted and writable.
	probeEvery = 2 * time.Second
	// writeEvery is how many probes make one that also writes. That costs about 37 kB, so ten minutes give 5 MB a day.
	writeEvery = 300
	// hangAfter is how long an operation may take: longer than the kernel's 30 s before it resets a drive.
	hangAfter = time.Minute
	// hangSteps is the number of ticks in which that time is counted, so that a pause of this process counts as one.
	hangSteps = 20
)

// member is one disk of a Set.
type member struct {
	path     string
	primary  bool
	retiring bool
	recorded Owner          // in the manifest, at Open
	store    *segment.Store // nil if it could not be opened

	life    context.Context // ends when the disk is taken out, with the cause
	takeOut context.CancelCauseFunc
	suspect chan struct{} // asks for a probe that writes
	uses    atomic.Uint64 // gets and puts, to which the scrub yields
	retired atomic.Bool
	stalled atomic.Pointer[error] // why retiring makes no progress

	size, free atomic.Int64 // as last measured, because statfs can hang too
}

func newMember(path string) *member {
	m := &member{path: path, suspect: make(chan struct{}, 1)}
	m.life, m.takeOut = context.WithCancelCause(context.Background())
	return m
}

func (m *member) working() bool { return m.life.Err() == nil }

func (m *member) writable() bool { return m.working() && !m.retiring }

func (m *member) has(name segment.Name) bool { return m.working() && m.store.Has(name) }

// loading says what a working disk's store does instead of serving, if anything.
func (m *member) loading() string {
	if !m.working() {
		return ""
	}
	return m.store.Status().Loading
}

func (m *member) failure() error {
	return errs.E(errs.IO, "use disk", m.path, "%v", context.Cause(m.life))
}

// call runs f, and abandons it when the disk is taken out. That happens after limit, unless it is 0.
func call[T any](m *member, limit time.Duration, f func() (T, error)) (T, error) {
	if m.primary {
		return f()
	}
	var none, result T
	if !m.working() {
		return none, m.failure()
	}
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = f()
		done <- err
	}()
	var ticks <-chan time.Time
	if limit > 0 {
		t := time.NewTicker(limit / hangSteps)
		defer t.Stop()
		ticks = t.C
	}
	for range hangSteps {
		select {
		case err := <-done:
			if !m.working() {
				return none, m.failure()
			}
			return result, err
		case <-m.life.Done():
			return none, m.failure()
		case <-ticks:
		}
	}
	m.takeOut(errors.New("it did not respond for " + limit.String()))
	return none, m.failure()
}

// do is call for a function without a result.
func (m *member) do(limit time.Duration, f func() error) error {
	_, err := call(m, limit, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// broken reports whether the error of a write is the disk's fault, and not a shortage, the index's or the caller's.
func broken(err error) bool {
	for _, other := range []error{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EDQUOT} {
		if errors.Is(err, other) {
			return false
		}
	}
	return err != nil && !errs.Has(err, errs.NoSpace) && !errs.Has(err, errs.TooLarge) && !errors.Is(err, segment.ErrUnready)
}

// measure updates the disk's size and free space.
func (m *member) measure(fs disk.FS) error {
	u, err := fs.GetDiskUsage(m.path)
	if err != nil {
		return err
	}
	free, err := m.store.Free()
	m.size.Store(int64(u.TotalBytes))
	m.free.Store(free)
	return err
}

// probe takes the disk out unless it is still mounted and writable. With write, it must also make a write durable.
// Without, the kernel answers from memory, and the drive stays idle.
func (s *Set) probe(m *member, write bool) {
	err := m.do(s.cfg.hangAfter, func() error {
		if owner, err := readMarker(s.cfg.FS, m.path); err != nil {
			return err
		} else if owner != s.cfg.Owner {
			return errors.New("it is no longer mounted, or its marker is gone")
		}
		if write {
			return writeFile(s.cfg.FS, filepath.Join(m.path, dirOwn, fileProbe), []byte{0})
		}
		f, err := disk.OpenReadWrite(s.cfg.FS, filepath.Join(m.path, dirOwn, fileProbe)) // not the marker, because this creates a missing file
		if err != nil {
			return err
		}
		return f.Close()
	})
	if broken(err) {
		m.takeOut(err)
	}
}

// watch probes a disk until it is out or ctx ends. Puts test a disk in use by themselves.
func (s *Set) watch(ctx context.Context, m *member) {
	tick := time.NewTicker(s.cfg.probeEvery)
	defer tick.Stop()
	for n := 1; ; n++ {
		write := n%writeEvery == 0
		select {
		case <-ctx.Done():
			return
		case <-m.life.Done():
			return
		case <-m.suspect:
			write = true
		case <-tick.C:
		}
		s.probe(m, write)
		if err := m.do(s.cfg.hangAfter, func() error { return m.measure(s.cfg.FS) }); broken(err) {
			m.takeOut(err)
		}
	}
}

// doubt asks for a probe that writes, after a failed read.
func (m *member) doubt() {
	select {
	case m.suspect <- struct{}{}:
	default:
	}
}

// release closes the files of a disk that is out, so that it can be unmounted. That may never finish.
func (m *member) release() {
	if m.store != nil && !m.working() {
		go m.store.Close()
	}
}
