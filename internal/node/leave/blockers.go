package leave

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/placement"
)

// unplaced describes which node has yet to learn that it must keep this node's blocks, or returns "".
func (lv *Leaver) unplaced(selves map[ids.Node]members.Report) string {
	p := lv.cfg.Catalog.Placement()
	if p == nil {
		return ""
	}
	for _, k := range p.Map.Keepers() {
		if k == lv.cfg.Self {
			return "for this node's blocks to be assigned to other nodes"
		}
		if s, ok := selves[k]; !ok || s.Placement != p.Sum {
			return "for " + k.String() + " to learn the new block placement"
		}
	}
	for _, v := range p.Table.Volumes { // another node may have begun to leave at the same time
		if why := placement.Shortfall(v.EC, p.Table.Nodes); why != "" && lv.cfg.Catalog.KeepsFiles(lv.cfg.Self) {
			return "for another storage node to take this one's shards: " + why
		}
	}
	return ""
}

// fenceWriters has one keeper fence all volumes, once. The keepers fetch only referenced blocks, so a delayed writer
// could otherwise refer to a block after all the nodes that stored it have left.
func (lv *Leaver) fenceWriters(ctx context.Context, keepers []ids.Node) error {
	if lv.fenced.Load() || len(keepers) == 0 {
		return nil
	}
	err := lv.cfg.Collector.FenceWriters(ctx, keepers[0])
	lv.fenced.Store(err == nil)
	return err
}

// uninformed makes each keeper read all volumes once. It returns "" if all had done so before the call, so that their
// reports cover every reference to a block that this node accepted.
func (lv *Leaver) uninformed(ctx context.Context, keepers []ids.Node) (why string) {
	for _, k := range keepers {
		if _, done := lv.caughtUp.Load(k); done {
			continue
		}
		if lv.cfg.Journals.CatchUp(ctx, k) != nil {
			return fmt.Sprintf("for %v, which does not answer, to have every block", k)
		}
		lv.caughtUp.Store(k, true)
		why = fmt.Sprintf("for %v to learn which blocks it must now store", k)
	}
	return why
}

// unsettled describes the compressed stripes that cannot replace this node's pieces yet, or returns "".
func (lv *Leaver) unsettled(ctx context.Context) (string, error) {
	var previous block.Unsettled
	if p := lv.stripes.Load(); p != nil {
		previous = *p
	}
	left, err := lv.cfg.Collector.SettleStripes(ctx, previous)
	lv.stripes.Store(&left)
	if n := left.Len(); n > 0 && err == nil {
		return fmt.Sprintf("for the other nodes to confirm their compressed shards of every block (%d are unconfirmed)", n), nil
	}
	return "", err
}

// Blocker describes what keeps this node from leaving, or returns "". It keeps in unseated whether the node was in
// no group at the last call of this attempt.
func (lv *Leaver) Blocker(ctx context.Context, unseated *bool) (string, error) {
	if lv.cfg.Role == state.RoleClient {
		return "", nil
	}
	if err := lv.cfg.Replicas.Contradiction(); err != nil { // found since the request
		return "", err
	}
	if err := lv.cfg.Tracker.Fetch(ctx); err != nil && !errs.Has(err, errs.Stale) { // its own replica may hear nothing more
		return "", err
	}
	for _, v := range lv.cfg.Catalog.AllVolumes() {
		if v.Placement.Lists(lv.cfg.Self) {
			return "for the replica of volume " + v.Name + " to move to another node" + lv.absentees(), nil
		}
	}
	leaders, selves, err := lv.cfg.Tracker.Survey(ctx)
	if err != nil {
		return "", err
	}
	for _, g := range leaders {
		if g.Joint || g.Includes(lv.cfg.Self) {
			*unseated = false
			lv.cfg.Layout.SetUnseated(nil)
			return fmt.Sprintf("for another node to replace this one in group %d", g.Group), nil
		}
	}
	if lv.cfg.Role != state.RoleStore {
		return "", nil
	}
	// From here on this node takes no blocks, and who is refused asks the voters that
	// are now. Its own replica may never hear of them.
	voters := leaders[ids.RecordGroup].Voters
	lv.cfg.Layout.SetUnseated(&voters)
	lv.cfg.Manager.Yield("it is leaving the cluster")
	if jobs := lv.cfg.Manager.Jobs(); len(jobs) > 0 {
		var list []string
		for _, j := range jobs {
			list = append(list, fmt.Sprint(j.Record.ID))
		}
		what := "1 command that runs here"
		if len(jobs) > 1 {
			what = fmt.Sprintf("%d commands that run here", len(jobs))
		}
		return fmt.Sprintf("for %s (unum kill ends one): %s", what, strings.Join(list[:min(len(list), 10)], " ")), nil
	}
	if jobs := lv.cfg.Home.RootUsers(ctx, lv.cfg.Self); len(jobs) > 0 {
		r := &jobs[0].Record
		return fmt.Sprintf("for job %d, which runs on %v with this node's files (unum kill ends it)", r.ID, r.Node), nil
	}
	if nodes := lv.cfg.Borrowers(); len(nodes) > 0 { // such a node may not have answered
		return fmt.Sprintf("for a job that runs on %v with this node's files", nodes[0]), nil
	}
	if !*unseated {
		*unseated = true
		lv.fenced.Store(false)
		lv.stripes.Store(nil)
		lv.caughtUp.Clear()
		return "for every volume to end the writes that rely on this node", nil
	}
	if why := lv.unplaced(selves); why != "" {
		return why, nil
	}
	if err := lv.fenceWriters(ctx, lv.cfg.Layout.Keepers(voters)); err != nil {
		return "", err
	}
	if why := lv.uninformed(ctx, lv.cfg.Layout.Keepers(voters)); why != "" {
		return why, nil
	}
	if why := missing(lv.cfg.Layout.Keepers(voters), lv.cfg.Authority.Signs(), leaders, selves); why != "" {
		return why, nil
	}
	if why, err := lv.unsettled(ctx); why != "" || err != nil {
		return why, err
	}
	ctx, cancel := context.WithTimeout(ctx, lv.FlushLimit)
	defer cancel()
	return "", cmp.Or(lv.cfg.Files.Settle(ctx), lv.cfg.FlushRemote(ctx))
}

// absentees names the unresponsive storage nodes, on which a move may depend, as the end of a sentence.
func (lv *Leaver) absentees() string {
	var names []string
	for _, m := range lv.cfg.Catalog.Members() {
		if m.Keeps() && !lv.cfg.Tracker.Alive(m.ID) {
			names = append(names, m.ID.String())
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "; that may need the return of " + strings.Join(names[:min(len(names), 10)], ", ")
}

// CheckSeat asks the leaders whether this node is still in any group, if it is marked as leaving or accepts no
// blocks while no attempt is underway. The answer may have changed while the node was off, and its own replicas
// may never learn it.
func (lv *Leaver) CheckSeat(ctx context.Context) {
	was := lv.cfg.Layout.Unseated()
	if lv.cfg.Role != state.RoleStore || was == nil && lv.cfg.Catalog.Known()[lv.cfg.Self].State != state.Leaving || lv.attempts.underway() {
		return
	}
	leaders, _, err := lv.cfg.Tracker.Survey(ctx)
	if err != nil {
		lv.cfg.Log.Debug("cannot tell whether this node is still in its groups", "err", err)
		return
	}
	voters := leaders[ids.RecordGroup].Voters
	now := &voters
	for _, g := range leaders {
		if g.Includes(lv.cfg.Self) {
			now = nil
		}
	}
	lv.cfg.Layout.ReplaceUnseated(was, now) // a leaving that has begun meanwhile knows better
}

// missing describes what the keepers lack: their blocks, or the CA key if this node has it.
func missing(keepers []ids.Node, hasKey bool, leaders map[ids.Group]members.GroupStatus, selves map[ids.Node]members.Report) string {
	for _, v := range keepers {
		s, ok := selves[v]
		switch {
		case !ok:
			return fmt.Sprintf("for %v, which does not answer, to have every block", v)
		case !s.Whole && s.Missing == 0:
			return fmt.Sprintf("for %v to learn which blocks it must now store", v)
		case !s.Whole && s.Free < ids.MaxBlock:
			return fmt.Sprintf("for %v to have every block (%d are missing), but its disk is full: free some space there (unum df), or press Ctrl-C to keep this node in the cluster", v, s.Missing)
		case !s.Whole:
			return fmt.Sprintf("for %v to have every block (%d are missing)", v, s.Missing)
		}
	}
	if !hasKey {
		return ""
	}
	for _, v := range leaders[ids.RecordGroup].Voters {
		if selves[v].Signs {
			return ""
		}
	}
	return "for a remaining voter to receive the certificate authority's key"
}
