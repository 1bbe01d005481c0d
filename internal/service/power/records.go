package power

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/objects"
	"github.com/unum-os/unum/internal/cluster/state"
	rules "github.com/unum-os/unum/internal/sched/power"
)

// settingsName names the object with the settings. The others are named after their nodes.
const settingsName = "settings"

// IsSettings reports whether a power object holds the settings, and not the state of a node.
func IsSettings(o state.Object) bool { return o.Name == settingsName }

var (
	settingsStore = objects.Store[rules.Settings]{Kind: state.PowerObject}
	nodeStore     = objects.Store[rules.Record]{Kind: state.PowerObject}
)

// records are all power objects.
type records struct {
	settings    rules.Settings
	settingsMod uint64
	nodes       map[ids.Node]record
}

type record struct {
	rules.Record
	node ids.Node
	mod  uint64 // 0: it is not stored
}

func (rs *records) of(n ids.Node) record {
	r := rs.nodes[n]
	r.node = n
	return r
}

// decode replaces what it cannot read by defaults, which suspend nothing, so that the next change repairs it.
func decode(stored []state.Object) *records {
	rs := &records{settings: rules.Settings{Idle: rules.DefaultIdle, Timeout: rules.DefaultTimeout}, nodes: map[ids.Node]record{}}
	for _, o := range stored {
		if o.Name == settingsName {
			set, err := settingsStore.Decode(o)
			if rs.settingsMod = o.Mod; err == nil && checkSettings(set.Value) == nil {
				rs.settings = set.Value
			}
		} else if n, err := ids.ParseNode(o.Name); err == nil {
			r := record{node: n, mod: o.Mod}
			if decoded, err := nodeStore.Decode(o); err == nil {
				r.Record = decoded.Value
			}
			rs.nodes[n] = r
		}
	}
	return rs
}

func checkSettings(set rules.Settings) error {
	if min(set.Idle, set.Timeout) < roundEvery {
		return errs.E(errs.Invalid, "", "", "the idle time and the timeout must be at least %v", roundEvery)
	}
	return nil
}

func read(v state.View) (*records, error) {
	stored, err := v.Objects(state.PowerObject)
	return decode(stored), err
}

// readLatest reads after a barrier.
func (s *Service) readLatest(ctx context.Context) (*records, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if err := s.cfg.Cluster.Sync(ctx); err != nil {
		return nil, err
	}
	return read(s.cfg.State.View())
}

func (r *record) stored() *objects.Record[rules.Record] {
	return &objects.Record[rules.Record]{Name: r.node.String(), Mod: r.mod, Value: r.Record}
}

// propose submits the change of an object: in the name of the control API's caller if the change has an Act, and
// otherwise in the daemon's.
func (s *Service) propose(ctx context.Context, cmd state.Command) (*state.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	if cmd.Object.Act != "" {
		return s.cfg.Callers.Do(ctx, cmd)
	}
	return s.cfg.State.Do(ctx, cmd)
}

// enter stores a record with a new phase, unless it has changed since it was read.
func (s *Service) enter(ctx context.Context, r record, phase rules.Phase, reason, act string) error {
	r.Phase, r.Reason, r.Since = phase, reason, s.cfg.Clock.Wall().UnixNano()
	r.Manual = r.Manual && phase != rules.Awake
	err := nodeStore.Put(ctx, s.propose, act, r.stored())
	if err == nil {
		s.cfg.Log.Info("a node's power state has changed", "member", r.node.String(), "state", phase.String(), "reason", reason)
	}
	return err
}

// maxConflicts bounds the attempts of a change that others keep overtaking.
const maxConflicts = 10

// update calls change with the latest records, and again if it loses against another change.
func (s *Service) update(ctx context.Context, change func(*records) error) (err error) {
	for range maxConflicts {
		var rs *records
		if rs, err = s.readLatest(ctx); err != nil {
			return err
		}
		if err = change(rs); !objects.IsConflict(err) {
			break
		}
	}
	return err
}
