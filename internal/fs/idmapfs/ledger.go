package idmapfs

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
)

const (
	// lookEvery is how often the files of accounts are looked at when nobody asks.
	lookEvery = time.Second
	// tellLimit bounds one attempt to tell the record of this node's accounts.
	tellLimit = 3 * time.Second
	// tellAgain is the pause before the next one, while the record is not known to have any.
	tellAgain = 20 * time.Millisecond
	// doubtLimit is how long anybody waits for a new account to be in the table: longer than an election.
	doubtLimit = 10 * time.Second
	// sameTick is for how long after a change of a file another may follow that its times do not show.
	sameTick = 20 * time.Millisecond
)

// Config is what NewLedger needs.
type Config struct {
	Self ids.Node
	Etc  string // the directory of passwd and group
	Log  *slog.Logger
	// View reads this node's replica of the record, which Barrier brings up to date. Changed returns a
	// channel that is closed at its next change.
	View    func() state.View
	Barrier func(context.Context) error
	Changed func() <-chan struct{}
	// Older returns the members with files that have joined before this node. Nil: there are none.
	Older func() []ids.Node
	// Put has the record do a command of this node.
	Put func(context.Context, *state.PutPeople) error
	// Promised is for how long the kernel may go by attributes that it has got by now; 0 while there is no mount.
	Promised func() time.Duration
	// Enforce is told the translation whenever it may have changed, and every lookEvery.
	Enforce func(idmap.Map)
}

// Ledger is what a node knows of people.
type Ledger struct {
	cfg   Config
	files [2]string // by idmap.Kind
	stir  chan struct{}
	tried atomic.Bool

	mu  sync.Mutex // over changes of now
	now atomic.Pointer[ledgerState]
}

// Roll is one version of what the record has. It is never changed.
type Roll struct {
	Version  uint64
	Table    idmap.Table
	Accounts map[ids.Node]idmap.Accounts // of those that have told theirs
	Own      idmap.Map

	maps sync.Map // ids.Node to idmap.Map
}

// Of returns the translation for a node; none for one that has not told its accounts.
func (r *Roll) Of(n ids.Node) idmap.Map {
	m, ok := r.maps.Load(n)
	if as, told := r.Accounts[n]; !told {
		return idmap.Map{}
	} else if !ok {
		made := r.Table.Map(as)
		made.Version = r.Version
		m, _ = r.maps.LoadOrStore(n, made)
	}
	return m.(idmap.Map)
}

// ledgerState is all that is known at one time. It is never changed.
type ledgerState struct {
	*Roll
	stamps [2]stamp       // of the files
	have   idmap.Accounts // in them
	told   bool           // the record has had accounts of this node: else all numbers are in doubt
	doubt  idmap.Set
	holds  []hold
	over   chan struct{} // closed when there is a later one
}

// hold is numbers that are held, and until when.
type hold struct {
	idmap.Set
	until clock.Instant
}

// stamp tells whether a file has changed.
type stamp struct {
	ino   uint64
	size  int64
	ctime int64
}

func stampOf(path string) stamp {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return stamp{}
	}
	return stamp{st.Ino, st.Size, st.Ctim.Nano()}
}

// NewLedger reads the machine's accounts and this node's replica of the record.
func NewLedger(cfg Config) (*Ledger, error) {
	l := &Ledger{cfg: cfg, files: [2]string{filepath.Join(cfg.Etc, "passwd"), filepath.Join(cfg.Etc, "group")}, stir: make(chan struct{}, 1)}
	l.now.Store(&ledgerState{Roll: &Roll{}, over: make(chan struct{})})
	if _, err := l.look(); err != nil {
		return nil, err
	}
	return l, l.load()
}

// Roll returns what the record has, as far as this node knows.
func (l *Ledger) Roll() *Roll { return l.now.Load().Roll }

// Map returns this node's translation.
func (l *Ledger) Map() idmap.Map { return l.now.Load().Own }

// Tried reports whether this daemon has seen the record as it is, and had its accounts taken or refused.
func (l *Ledger) Tried() bool { return l.tried.Load() }

// set makes s, which is a changed copy, what is known. The caller holds l.mu.
func (l *Ledger) set(s ledgerState) *ledgerState {
	var told idmap.Accounts
	told, s.told = s.Accounts[l.cfg.Self]
	s.doubt, s.over = told.Untold(s.have), make(chan struct{})
	close(l.now.Swap(&s).over)
	return &s
}

// look returns what is known, with the files of accounts as they are now.
func (l *Ledger) look() (*ledgerState, error) {
	stamps := [2]stamp{stampOf(l.files[idmap.User]), stampOf(l.files[idmap.Group])}
	if s := l.now.Load(); s.stamps == stamps {
		return s, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	s := *l.now.Load()
	for k, path := range l.files {
		if s.stamps[k] = stampOf(path); time.Since(time.Unix(0, s.stamps[k].ctime)).Abs() < sameTick {
			s.stamps[k].size = -1 // to be read again
		}
		text, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errs.Wrap(err, "read the accounts", "")
		}
		s.have[k] = idmap.Parse(string(text))
	}
	select {
	case l.stir <- struct{}{}:
	default:
	}
	return l.set(s), nil
}

// load takes the table from this node's replica, if that has another.
func (l *Ledger) load() error {
	if v, err := l.cfg.View().PeopleVersion(); err != nil || v == l.Roll().Version {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	p, err := l.cfg.View().People()
	if err != nil {
		return err
	}
	r := &Roll{Version: p.Version, Accounts: map[ids.Node]idmap.Accounts{}}
	err = wire.Unmarshal(p.Table, &r.Table)
	for n, b := range p.Accounts {
		var as idmap.Accounts
		err = errors.Join(err, wire.Unmarshal(b, &as))
		r.Accounts[n] = as
	}
	if err != nil {
		return errs.Wrap(err, "read the user and group mapping", "")
	}
	r.Own = r.Of(l.cfg.Self)
	s, now := *l.now.Load(), clock.Now()
	s.holds = slices.DeleteFunc(slices.Clone(s.holds), func(h hold) bool { return h.until < now })
	if lost, d := s.Own.Lost(r.Own), l.cfg.Promised(); !lost.Empty() && d > 0 {
		s.holds = append(s.holds, hold{lost, now.Add(d)})
	}
	s.Roll = r
	l.set(s)
	return nil
}

// Fresh returns what the record has now.
func (l *Ledger) Fresh(ctx context.Context) (*Roll, error) {
	err := l.cfg.Barrier(ctx)
	if err == nil {
		err = l.load()
	}
	return l.Roll(), err
}

// untold returns the accounts that the record is to have of this node, and whether it has others.
func (l *Ledger) untold(s *ledgerState) (idmap.Accounts, bool) {
	was := s.Accounts[l.cfg.Self]
	as := was.Then(s.have)
	return as, !s.told || !as.Equal(was)
}

// awaits reports whether an older member has not told its accounts yet.
func (l *Ledger) awaits(r *Roll) bool {
	return l.cfg.Older != nil && slices.ContainsFunc(l.cfg.Older(), func(n ids.Node) bool { _, told := r.Accounts[n]; return !told })
}

// tell sees to it that the record has this node's accounts.
func (l *Ledger) tell(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, tellLimit)
	defer cancel()
	for {
		if _, err := l.Fresh(ctx); err != nil {
			return err
		}
		s := l.now.Load()
		as, differ := l.untold(s)
		if !differ {
			return nil
		}
		t, err := s.Table.Enter(l.cfg.Self, as, !s.told, l.awaits(s.Roll))
		if err == nil {
			err = l.cfg.Put(ctx, &state.PutPeople{Expect: s.Version, Table: wire.MustMarshal(t), Accounts: wire.MustMarshal(as)})
		}
		if err != nil && !errs.Has(err, errs.Stale) {
			return err
		}
	}
}

// Run follows the files of accounts and the record until ctx ends.
func (l *Ledger) Run(ctx context.Context) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var enforced *Roll
	said := ""
	for due := true; ; {
		changed := l.cfg.Changed()
		err := l.load()
		if due && err == nil {
			err = l.keep(ctx)
		}
		if r := l.Roll(); due || r != enforced {
			l.cfg.Enforce(r.Own)
			enforced = r
		}
		if err != nil && l.Tried() && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			l.cfg.Log.Warn("the cluster's user mapping lacks accounts of this machine", "err", err)
		}
		var again <-chan time.Time
		if !l.Tried() {
			again = time.After(tellAgain)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			due = false
			continue
		case <-again:
		case <-l.stir:
		case <-tick.C:
		}
		due = true
	}
}

// keep is tell, if there may be something to tell.
func (l *Ledger) keep(ctx context.Context) error {
	s, err := l.look()
	if err != nil {
		return err
	}
	if _, differ := l.untold(s); differ || !l.Tried() {
		if err = l.tell(ctx); err == nil || errs.Has(err, errs.NoSpace) || errs.Has(err, errs.TooLarge) {
			l.tried.Store(true)
		}
	}
	return err
}

// settled returns what is known once doubtful is false of it. With look the files of accounts are looked at first.
func (l *Ledger) settled(ctx context.Context, look bool, doubtful func(*ledgerState) bool) (s *ledgerState, err error) {
	if s = l.now.Load(); look {
		if s, err = l.look(); err != nil {
			return nil, err
		}
	}
	if s.told && (s.doubt.Empty() || !doubtful(s)) {
		return s, nil
	}
	late := time.NewTimer(doubtLimit)
	defer late.Stop()
	for {
		select {
		case <-s.over:
			if s = l.now.Load(); s.told && !doubtful(s) {
				return s, nil
			}
			continue
		case <-ctx.Done():
		case <-late.C:
		}
		return nil, errs.E(errs.Unavailable, "", "", "an account is new on node %v, and the cluster's user mapping does not include it yet", l.cfg.Self).WithRemedy("unum status")
	}
}

// Sure returns this node's translation, once it is certain who is meant by the local numbers that local gives.
func (l *Ledger) Sure(ctx context.Context, local func(idmap.Map) idmap.IDs) (idmap.Map, error) {
	if m := l.Map(); local(m).Root() {
		return m, nil
	}
	s, err := l.settled(ctx, true, func(s *ledgerState) bool { return s.doubt.Has(local(s.Own)) })
	if err != nil {
		return idmap.Map{}, err
	}
	return s.Own, nil
}

// Whole returns the version of a table that has all accounts which the machine has now.
func (l *Ledger) Whole(ctx context.Context) (uint64, error) {
	s, err := l.settled(ctx, true, func(s *ledgerState) bool { return !s.doubt.Empty() })
	if err != nil {
		return 0, err
	}
	return s.Version, nil
}
