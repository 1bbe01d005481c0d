package power

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	rules "github.com/unum-os/unum/internal/sched/power"
)

// settingsName names the object with the settings. The others are named after their nodes.
const settingsName = "settings"

// IsSettings reports whether a power object holds the settings, and not the state of a node.
func IsSettings(o state.Object) bool { return o.Name == settingsName }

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
func decode(objects []state.Object) *records {
	rs := &records{settings: rules.Settings{Idle: rules.DefaultIdle, Timeout: rules.DefaultTimeout}, nodes: map[ids.Node]record{}}
	for _, o := range objects {
		if o.Name == settingsName {
			var set rules.Settings
			if rs.settingsMod = o.Mod; wire.Unmarshal(o.Value, &set) == nil && checkSettings(set) == nil {
				rs.settings = set
			}
		} else if n, err := ids.ParseNode(o.Name); err == nil {
			r := record{node: n, mod: o.Mod}
			if wire.Unmarshal(o.Value, &r.Record) != nil {
				r.Record = rules.Record{}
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
	objects, err := v.Objects(state.PowerObject)
	return decode(objects), err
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

func (r *record) object() state.Object {
	return state.Object{Kind: state.PowerObject, Name: r.node.String(), Mod: r.mod, Value: wire.MustMarshal(r.Record)}
}

// commit proposes a change: in the name of the control API's caller if it has an Act, and otherwise in the daemon's.
func (s *Service) commit(ctx context.Context, c state.ObjectChange) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	do := s.cfg.State.Do
	if c.Act != "" {
		do = s.cfg.Callers.Do
	}
	_, err := do(ctx, state.ObjectCommand(c))
	return err
}

// enter stores a record with a new phase, unless it has changed since it was read.
func (s *Service) enter(ctx context.Context, r record, phase rules.Phase, reason, act string) error {
	r.Phase, r.Reason, r.Since = phase, reason, s.cfg.Clock.Wall().UnixNano()
	r.Manual = r.Manual && phase != rules.Awake
	err := s.commit(ctx, state.ObjectChange{Object: r.object(), Act: act})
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
		if err = change(rs); !errs.Has(err, errs.Stale) && !errs.Has(err, errs.Exists) {
			break
		}
	}
	return err
}
