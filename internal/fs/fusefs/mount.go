package fusefs

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
)

// Mount is a mounted Tree. Make one with New.
type Mount struct {
	traffic traffic
	cfg     Config
	log     *slog.Logger
	opts    fuse.MountOptions

	ready chan struct{} // closed when programs can use the mount
	dead  chan struct{} // closed when the kernel has ended the connection

	ending  atomic.Bool   // it is being unmounted
	limit   time.Duration // the guard's; 0: none
	fd      int           // /dev/fuse; written before ready is closed
	minor   uint32        // the mount's device, which names the connection; likewise
	initReq []byte        // the kernel's INIT: each worker's decoder is taught with it
	answer  []byte        // and what it was told, by this process or an earlier one

	offered atomic.Pointer[Features] // by the kernel's INIT; nil before

	ctx     context.Context // ends when the connection does
	slots   chan struct{}   // one token per request being carried out
	parked  chan struct{}   // or here, if it has been blocked for long
	post    post
	workers sync.WaitGroup
	pool    sync.Pool // *worker
	buffers bufferPool
	inbox   *inbox    // takes the place of buffers for requests if the kernel cannot resend them; otherwise nil
	closing sync.Once // closes dead
	leaving chan chan error
	probing atomic.Bool // silencePoll is at work
	own     own
	replays replays
	padding paddingGuard
	futexes futexWaker
	syncs   syncListener
	used    notify.Signal

	absence   absenceTrial
	explained atomic.Int64 // clock.Instant at which an EIO was logged last
	requests  requestTable
	notifying notifyGate

	writeBacks writeBackTable
}

// New returns a Mount that Run will bring up.
func New(cfg Config) *Mount {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.MaxRequests == 0 {
		cfg.MaxRequests, cfg.MaxParked = defaultRequests, defaultParked
	}
	if cfg.SignalDelay == 0 {
		cfg.SignalDelay = defaultSignalDelay
	}
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	if cfg.Grace == 0 {
		cfg.Grace = defaultGrace
	}
	m := &Mount{
		cfg:      cfg,
		log:      cfg.Log,
		ready:    make(chan struct{}),
		used:     notify.NewSignal(),
		leaving:  make(chan chan error),
		dead:     make(chan struct{}),
		post:     post{call: make(chan struct{})},
		slots:    make(chan struct{}, cfg.MaxRequests),
		parked:   make(chan struct{}, cfg.MaxParked),
		buffers:  bufferPool{rest: make(chan *buffer, 16)},
		requests: requestTable{running: map[uint64]*request{}, lookups: map[uint32]lookups{}},
		padding:  paddingGuard{files: map[ids.Inode]*paddedFile{}},
		absence:  absenceTrial{done: make(chan struct{})},
	}
	m.syncs.m, m.syncs.pauses = m, make(chan syncPause)
	m.replays.init()
	m.writeBacks = writeBackTable{running: map[*writeBack]struct{}{}, markers: map[uint64]chan struct{}{}, saved: map[ids.Inode]chan struct{}{},
		lastMarker: uint64(clock.Now())} // beyond the markers of earlier processes
	m.opts = fuse.MountOptions{
		MaxWrite:            maxWrite,
		MaxBackground:       maxBackground,
		CongestionThreshold: congested,
		EnableLocks:         true,
		EnableAcl:           true,
		ExtraCapabilities: fuse.CAP_ATOMIC_O_TRUNC | fuse.CAP_HANDLE_KILLPRIV_V2 | fuse.CAP_DIRECT_IO_ALLOW_MMAP |
			fuse.CAP_DONT_MASK | fuse.CAP_SETXATTR_EXT | // what access lists need besides
			fuse.CAP_READDIRPLUS_AUTO | // attributes come with a listing when programs look at them
			fuse.CAP_EXPORT_SUPPORT, // file handles outlive the kernel's inodes
		// NO_OPEN would hide opens. ALLOW_IDMAP would hide the caller's ids.
		DisabledCapabilities: fuse.CAP_NO_OPEN_SUPPORT | fuse.CAP_PASSTHROUGH | fuse.CAP_ALLOW_IDMAP,
		Logger:               decoderLog(cfg.Log),
		// A panic is a broken invariant: it must end the process.
		PanicHandler: func(v any) fuse.Status { panic(v) },
	}
	if cfg.Passthrough {
		m.opts.DisabledCapabilities &^= fuse.CAP_PASSTHROUGH
	}
	m.pool.New = func() any { return newWorker(m) }
	if cfg.Keep.Inherited() {
		// The kernel may be told to forget from now on: that waits for Run.
		m.fd, m.minor = cfg.Keep.fuse, cfg.Keep.minor
		m.notifying.open()
		m.initReq, m.answer = cfg.Keep.Memory.init()
		m.offered.Store(new(featuresOf(m.initReq)))
		if cfg.Keep.Memory.keepsRequests() {
			m.inbox = cfg.Keep.Memory.inbox
		}
		for node := range cfg.Keep.left.saved {
			m.writeBacks.saved[node] = make(chan struct{})
		}
	}
	return m
}

// Ready is closed when the mount is up.
func (m *Mount) Ready() <-chan struct{} { return m.ready }

// Used receives a value soon after programs have made requests. It is for one receiver.
func (m *Mount) Used() <-chan struct{} { return m.used }

// Run mounts, serves until ctx ends, and unmounts. It returns nil only after
// ctx ended; class Unavailable if someone else ended the connection.
func (m *Mount) Run(ctx context.Context) error {
	inherited := m.cfg.Keep.Inherited()
	if !inherited {
		if err := m.mount(); err != nil {
			return err
		}
	}
	var stop context.CancelFunc
	m.ctx, stop = context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	m.savePatience()
	var g *guard
	if inherited {
		g = m.cfg.Keep.guard
		if m.inbox == nil {
			if err := resend(m.fd); err != nil {
				return errors.Join(errs.Wrap(err, "resume serving", m.cfg.Dir), AbortConnection(m.minor))
			}
		}
		recorded := requestRecords{}
		for _, s := range m.memory().Requests() {
			recorded[s[1].Load()] = s
		}
		m.workers.Add(1)
		go m.resume(m.cfg.Keep.left, recorded)
	} else {
		if err := m.handshake(); err != nil {
			return errors.Join(err, unix.Unmount(m.cfg.Dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW), unix.Close(m.fd))
		}
		m.notifying.open()
		m.settings()
		m.prepareMemory()
		if m.cfg.Guard { // before the first call on the mount
			var err error
			if g, err = m.keep(); err != nil {
				m.log.Warn("no guard: the mount may hang if this process is killed", "dir", m.cfg.Dir, "err", err)
			}
		}
		m.probing.Store(true)
		m.spawn()
		m.silencePoll()
		m.probing.Store(false)
	}
	if m.cfg.Sync != nil {
		m.syncs.start()
	}
	if inherited { // the previous process may have owed them
		m.scheduleWake(anyFile)
	}
	close(m.ready)
	m.log.Info("mounted", "dir", m.cfg.Dir, "device", m.minor)
	if want := m.cfg.Device; want != 0 && m.minor != want {
		m.log.Warn("the mount lacks the usual device number, so jobs with file locks do not move to or from this node automatically; "+
			"a reboot corrects that unless nodes share the kernel", "dir", m.cfg.Dir, "device", m.minor, "usual", want)
	}
	if !m.ExpiresNames() {
		close(m.absence.done)
	} else {
		m.workers.Go(func() {
			defer close(m.absence.done)
			if err := m.tryAbsence(); err != nil {
				m.log.Debug("negative lookups are not cached", "err", err)
			}
		})
	}
	m.reviveBinds()
	if set := RequestTimeout(); set != nil {
		m.log.Warn("the kernel aborts the mount if a program waits long for a file lock: set these sysctls to 0 and restart the node", "dir", m.cfg.Dir, "sysctl", set)
	}
	if see := Hidden(m.cfg.Dir); see != "" {
		m.log.Warn("the mount hides local files in its directory", "dir", m.cfg.Dir, "see", see)
	}

	var err error
	lasts := time.NewTimer(lastsFrom)
	defer lasts.Stop()
	save := time.NewTicker(savePatienceEvery)
	defer save.Stop()
	var again <-chan time.Time // when another guard is started
	for serving := true; serving; {
		select {
		case <-ctx.Done():
			m.ending.Store(true)
			m.unmount()
			serving = false
		case <-m.dead:
			err = errs.E(errs.Unavailable, "serve", m.cfg.Dir, "the file system was unmounted, or its FUSE connection was aborted")
			m.detach()
			serving = false
		case <-lasts.C:
			m.memory().lasts()
		case <-save.C:
			m.savePatience()
		case told := <-m.leaving:
			m.savePatience()
			if g == nil {
				told <- errs.E(errs.Unavailable, "", "", "there is no guard")
				continue
			}
			_, gerr := g.hold.Write([]byte{guardLeft})
			told <- gerr
		case gerr := <-g.over():
			m.log.Warn("the guard exited: starting a new one", "dir", m.cfg.Dir, "err", errors.Join(gerr, g.hold.Close()))
			g, again = nil, time.After(guardAgain)
		case <-again:
			var gerr error
			if g, gerr = m.keep(); gerr != nil {
				m.log.Warn("no guard: the mount may hang if this process is killed", "dir", m.cfg.Dir, "err", gerr)
				again = time.After(guardAgain)
			}
		}
	}
	uncover(m.cfg.Dir)
	stop()
	m.workers.Wait()
	m.notifying.close()
	m.log.Info("unmounted", "dir", m.cfg.Dir)
	if cerr := unix.Close(m.fd); cerr != nil {
		err = errors.Join(err, errs.Wrap(cerr, "close", "/dev/fuse"))
	}
	if g != nil {
		if gerr := g.end(); gerr != nil {
			m.log.Warn("the guard has failed", "dir", m.cfg.Dir, "err", gerr)
		}
	}
	return err
}

// Ending reports whether the mount is being taken away.
func (m *Mount) Ending() bool { return m.ending.Load() }
