package recovery

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// Config holds the dependencies of a Recoverer.
type Config struct {
	Self        ids.Node
	Role        state.Role
	Without     ids.Node // the node named by unum up --without, or 0
	Log         *slog.Logger
	Dir         datadir.Dir
	File        *datadir.NodeFile
	Holder      *pki.Holder
	RPC         *rpc.Endpoint
	State       *stateclient.Client
	Catalog     *catalog.Catalog
	Replicas    *replicas.Set
	Tracker     *members.Tracker
	Addresses   *members.Addresses
	Gate        *access.Gate
	Authority   *access.Authority
	Certificate *access.Certificate
	Forget      func(ids.Group)    // drops what the node's other parts have cached of a group
	Claims      func() *claimdb.DB // of a storage node
}

// Recoverer coordinates recoveries, and takes part in those that another survivor coordinates.
type Recoverer struct {
	cfg     Config
	checked bool     // CheckWithout has accepted a node that is not fenced yet
	steps   sync.Map // of *context.CancelFunc, for the calls of Exclude
}

// New creates the Recoverer and registers its handlers.
func New(cfg Config) *Recoverer {
	rc := &Recoverer{cfg: cfg}
	cfg.RPC.Handle(methodSurvive, rc.serveSurvive)
	return rc
}

const (
	// recoverLimit bounds each wait of a recovery: for elections, and for replicas to catch up.
	recoverLimit = 2 * time.Minute
	// recoverAgain is the pause between two surveys of the survivors.
	recoverAgain = 100 * time.Millisecond
	// retryWithout is the pause before unum up --without tries again.
	retryWithout = time.Second
	// surveyLimit bounds one request to a survivor.
	surveyLimit = 5 * time.Second
)

// Plan is one attempt to recover. It holds no durable state.
type Plan struct {
	*Recoverer
	lost      []ids.Node
	survivors []ids.Node          // all other members that have replicas, this node included
	reports   map[ids.Node]survey // from the last survey
	gone      []ids.Group         // of which no survivor has the state
	// lossless is set where this node has every acknowledged entry, so that it needs nobody else.
	lossless bool
	// discardUnknown lets the recovery continue if the limit on volumes leaves no room for a placeholder, and
	// discarded says that it has.
	discardUnknown, discarded bool
}

// Recover plans a recovery and, if the request confirms it, runs it.
func (rc *Recoverer) Recover(ctx context.Context, req *api.RecoverRequest) (*api.RecoverResponse, error) {
	r, err := rc.Plan(ctx, req.Lost)
	var warnings []string
	if err == nil {
		warnings = r.warnings() // the block placement forgets the lost nodes once they are removed
	}
	if err == nil && req.Confirmed {
		r.discardUnknown = req.DiscardUnknown
		if err = r.Run(ctx); r.discarded {
			warnings = append(warnings, discardedWarning)
		}
	}
	if err != nil {
		return nil, errs.Wrap(err, "recover", "")
	}
	out := &api.RecoverResponse{Lost: r.names(r.lost), Survivors: r.names(r.survivors), Warnings: warnings}
	if !req.Confirmed {
		return out, nil
	}
	for _, v := range rc.cfg.Catalog.AllVolumes() {
		if gone := slices.Contains(r.gone, v.ID.Group()); gone && r.holdsUnclaimed(v) {
			out.Warnings = append(out.Warnings, fmt.Sprintf(unclaimedWarning, v.Name))
		} else if gone {
			out.LostVolumes = append(out.LostVolumes, api.Text(v.Name))
		} else {
			out.Volumes = append(out.Volumes, api.Text(v.Name))
		}
	}
	return out, nil
}

func (r *Plan) names(nodes []ids.Node) (out []string) {
	for _, p := range nodes {
		name := p.String()
		if r.cfg.Catalog.Hostname(p) != name {
			name = r.cfg.Catalog.Name(p)
		}
		out = append(out, api.Text(name))
	}
	return out
}

// ExportHint tells how to get content that the remaining nodes lack.
const ExportHint = "keep the lost nodes' disks, which unum volume export --with DIR can still read"

// Command returns the command line that recovers without these nodes.
func Command(lost []ids.Node) string {
	return "sudo unum recover " + strings.Trim(fmt.Sprint(slices.Compact(slices.Sorted(slices.Values(lost)))), "[]")
}

// Plan checks that the cluster needs a recovery without the named nodes, and that one is
// possible. It changes nothing.
func (rc *Recoverer) Plan(ctx context.Context, names []string) (*Plan, error) {
	if err := rc.cfg.Catalog.Refresh(); err != nil {
		return nil, err
	}
	if rc.cfg.Role != state.RoleStore || !rc.cfg.Catalog.IsKnown(rc.cfg.Self) {
		return nil, errs.E(errs.Invalid, "", "", "%v has no copy of the cluster state", rc.cfg.Self).
			WithRemedy("run this on a surviving storage node; if there is none, restore a backup")
	}
	if len(names) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "no lost node is named").WithRemedy("unum nodes")
	}
	r := &Plan{Recoverer: rc}
	for _, name := range names {
		p, err := rc.lostNode(name)
		if err != nil {
			return nil, err
		}
		r.lost = append(r.lost, p)
	}
	if err := rc.confirmLost(ctx, r.lost, true); err != nil {
		return nil, err
	}
	repeated := !slices.ContainsFunc(r.lost, func(p ids.Node) bool { return !rc.cfg.File.Fenced(p) })
	if err := r.findSurvivors(ctx); err != nil {
		return nil, err
	}
	// A recovery that has begun is finished even if its groups have leaders by now. The nodes
	// that an earlier recovery has removed do not justify declaring others lost.
	begun := repeated || slices.ContainsFunc(r.lost, func(p ids.Node) bool { return rc.cfg.File.Fenced(p) && rc.cfg.Catalog.Known()[p].State.Belongs() })
	err := r.await(ctx, func() (string, error) {
		waiting, err := r.surveyReplicas(ctx)
		if waiting != "" || err != nil {
			return waiting, err
		}
		r.gone = nil
		for _, g := range append(r.volumeGroups(), ids.RecordGroup) {
			switch v, _ := voters.Rescue(r.replicas(g)); {
			case v == voters.Stranded || v == voters.Gone && essential(g):
				return "", r.hopeless(g, v)
			case v == voters.Settling:
				waiting = r.election(g)
			case v == voters.Gone:
				r.gone = append(r.gone, g)
				begun = begun || slices.ContainsFunc(r.lost, func(p ids.Node) bool { return r.keeps(p, g) })
			case v != voters.Serving:
				begun = true
			}
		}
		if begun {
			return "", nil
		}
		return waiting, nil
	})
	if err == nil && !begun {
		err = errs.E(errs.Invalid, "", "", "the cluster has a majority without %s, so it needs no recovery", strings.Join(r.names(r.lost), ", ")).
			WithRemedy("sudo unum remove NODE, for each node that will not come back")
	}
	return r, err
}

// lostNode resolves a name. A repeated recovery names nodes that are removed already, and a
// node that only another survivor has heard of goes by its ID.
func (rc *Recoverer) lostNode(name string) (ids.Node, error) {
	p, err := rc.cfg.Catalog.ByName(name)
	if errs.Has(err, errs.NotFound) {
		for _, m := range rc.cfg.Catalog.Known() {
			if host, _, _ := strings.Cut(m.Hostname, "."); rc.cfg.File.Fenced(m.ID) && (strings.EqualFold(m.Hostname, name) || strings.EqualFold(host, name)) {
				p, err = m.ID, nil
			}
		}
		if id, bad := ids.ParseNode(strings.TrimPrefix(name, ids.IDPrefix)); bad == nil && (id.String() == name || id.ExactName() == name) {
			p, err = id, nil
		}
	}
	if err == nil && p == rc.cfg.Self {
		err = errs.E(errs.Invalid, "", "", "%s is this node", name).WithRemedy("name the nodes that are lost")
	}
	return p, err
}

// confirmLost refuses if a lost node answers, or if any node says that this one was removed.
// Recovering then would make two clusters with one identity. A node that is not running yet can
// only ask at the join endpoints.
func (rc *Recoverer) confirmLost(ctx context.Context, lost []ids.Node, running bool) error {
	ctx, cancel := context.WithTimeout(ctx, access.ProbeLimit)
	defer cancel()
	at := map[string]ids.Node{} // the lost node at an address; 0: another node
	for _, d := range rc.cfg.Addresses.JoinEndpoints() {
		at[d] = 0
	}
	for _, p := range lost {
		for _, addr := range rc.cfg.Addresses.Resolve(p) {
			if !rc.cfg.File.Fenced(p) && rc.cfg.Tracker.Displacer(p) == 0 && rc.cfg.Catalog.Known()[p].State.Belongs() {
				at[addr] = p
			}
		}
	}
	var mu sync.Mutex // over the following
	var answers ids.Node
	var removed error
	var wg sync.WaitGroup
	for addr, p := range at {
		wg.Go(func() {
			err := rc.cfg.Certificate.CheckMembership(ctx, []string{addr})
			mu.Lock()
			defer mu.Unlock()
			if errs.Has(err, errs.Unauthorized) || errs.Has(err, errs.Stale) {
				removed = err
			} else if err == nil && p != 0 {
				answers = p
			}
		})
	}
	for _, p := range lost { // a witness has no join endpoint
		if !running || rc.cfg.File.Fenced(p) {
			continue
		}
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, access.EndpointLimit)
			defer cancel()
			if _, err := rc.cfg.RPC.Call(ctx, p, members.MethodClock, nil, nil, nil); err == nil {
				mu.Lock()
				defer mu.Unlock()
				answers = p
			}
		})
	}
	wg.Wait()
	switch {
	case removed != nil:
		return errs.E(errs.Unauthorized, "", "", "the cluster has continued without this node: %s", errs.Line(removed)).
			WithRemedy("join as a new node: unum token on a machine of the cluster; here, unum down, mv %s %s.old, then the command that unum token printed", rc.cfg.Dir.Path, rc.cfg.Dir.Path)
	case answers != 0:
		return errs.E(errs.Busy, "", "", "%s answers: it is not lost", rc.cfg.Catalog.Name(answers)).
			WithRemedy("keep it as a member; or, to remove it permanently, first stop it: sudo unum down there")
	}
	return nil
}

// findSurvivors surveys every member with replicas that is not lost. All must answer: one that
// returned later with a more recent log would contradict the recovered cluster.
func (r *Plan) findSurvivors(ctx context.Context) error {
	r.lost = append(r.lost, r.cfg.File.Info().Lost...)
	for {
		r.lost = slices.Compact(slices.Sorted(slices.Values(r.lost)))
		var members []ids.Node
		for _, m := range r.cfg.Catalog.Members() {
			if m.Role != state.RoleClient && !slices.Contains(r.lost, m.ID) {
				members = append(members, m.ID)
			}
		}
		if !slices.Contains(members, r.cfg.Self) {
			return errs.E(errs.Unauthorized, "", "", "%v is no longer a member", r.cfg.Self).WithRemedy("run this on a surviving member")
		}
		if slices.Equal(members, r.survivors) {
			break
		}
		r.survivors = members
		err := r.survey(ctx, survivorRequest{})
		for _, s := range r.reports { // another survivor may know of more members, or of an earlier attempt
			r.lost = append(r.lost, s.Lost...)
			if s.Members != nil {
				r.cfg.Catalog.Set(*s.Members)
			}
		}
		if err != nil && !slices.ContainsFunc(r.survivors, func(p ids.Node) bool {
			return slices.Contains(r.lost, p) || !r.cfg.Catalog.Known()[p].State.Belongs()
		}) {
			return err
		}
	}
	if later := r.cfg.Gate.UnknownPeers(); len(later) > 0 {
		return errs.E(errs.Invalid, "", "", "%v is running and joined later than this node's cluster state, so it has more recent data", later[0]).
			WithRemedy("if it is a storage node: sudo unum down here, then unum recover there, naming %v as lost too; otherwise stop it and repeat this command after %v", r.cfg.Self, access.ForgetUnknownAfter)
	}
	for _, p := range r.lost {
		if _, known := r.cfg.Catalog.Known()[p]; !known {
			return errs.E(errs.NotFound, "", "", "there is no node %v", p).WithRemedy("unum nodes")
		}
	}
	return nil
}

// ask sends a request to a survivor.
func (r *Plan) ask(ctx context.Context, p ids.Node, q survivorRequest) (s survey, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	for {
		_, err = r.cfg.RPC.Call(ctx, p, methodSurvive, q, nil, &s)
		if !errs.Has(err, errs.Unavailable) || ctx.Err() != nil { // it may have just started
			return s, err
		}
		clock.Sleep(ctx, recoverAgain)
	}
}

// survey sends a request to all survivors and keeps their reports.
func (r *Plan) survey(ctx context.Context, q survivorRequest) error {
	var mu sync.Mutex // over r.reports and failed
	r.reports, q.Cursor = map[ids.Node]survey{}, r.cfg.Catalog.VolumeCursor()
	failed := map[ids.Node]error{}
	var wg sync.WaitGroup
	for _, p := range r.survivors {
		wg.Go(func() {
			s, err := r.ask(ctx, p, q)
			for next := s.Next; err == nil && next != 0; {
				var more survey
				more, err = r.ask(ctx, p, survivorRequest{From: next})
				maps.Copy(s.Replicas, more.Replicas)
				next = more.Next
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[p] = err
			} else {
				r.reports[p] = s
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return errs.E(errs.Interrupted, "", "", "interrupted")
	}
	if len(failed) == 0 {
		return nil
	}
	missing := slices.Sorted(maps.Keys(failed))
	return errs.E(errs.Unavailable, "", "", "every node that is not lost must take part, but %s did not: %s", strings.Join(r.names(missing), ", "), errs.Line(failed[missing[0]])).
		WithRemedy("start it with this version of unum (sudo unum up -d there) and repeat this command; or, if it is lost too: %s", Command(slices.Concat(r.lost, missing)))
}

// surveyReplicas surveys the survivors, and names one that has not opened all its stored replicas. Until it has, a volume
// may seem lost although that survivor has the best copy.
func (r *Plan) surveyReplicas(ctx context.Context) (waiting string, err error) {
	if err := r.survey(ctx, survivorRequest{}); err != nil {
		return "", err
	}
	for _, p := range r.survivors {
		if r.reports[p].Opening {
			return r.cfg.Catalog.Name(p) + " is still opening its replicas", nil
		}
	}
	return "", nil
}

// volumeGroups lists the groups of all volumes.
func (r *Plan) volumeGroups() (groups []ids.Group) {
	for _, v := range r.cfg.Catalog.AllVolumes() {
		groups = append(groups, v.ID.Group())
	}
	return groups
}

// placement returns where a group's replicas should be.
func (r *Plan) placement(g ids.Group) *state.Placement {
	v, is := g.Volume()
	if !is {
		return &state.Placement{}
	}
	x, _ := r.cfg.Replicas.Record(v)
	return &x.Placement
}

// keeps reports whether a member should have a replica of a group.
func (r *Plan) keeps(p ids.Node, g ids.Group) bool {
	return r.cfg.Catalog.Known()[p].State.Belongs() && r.placement(g).Keeps(p)
}

// replicas returns the survivors' replicas of a group, including those that have moved away and are not erased yet.
func (r *Plan) replicas(g ids.Group) (all []voters.Replica) {
	for _, p := range r.survivors {
		if x, has := r.reports[p].Replicas[g]; has {
			all = append(all, x)
		}
	}
	return all
}

// essential reports whether there is no cluster without the group.
func essential(g ids.Group) bool { return g == ids.RecordGroup || g == ids.RootGroup }

// groupName names a group for people.
func (r *Plan) groupName(g ids.Group) string {
	v, is := g.Volume()
	if !is {
		return "the cluster state"
	}
	if x, listed := r.cfg.Replicas.Record(v); listed {
		return "volume " + x.Name
	}
	return fmt.Sprint("group ", g)
}

// election says that a group is waited for.
func (r *Plan) election(g ids.Group) string {
	for _, x := range r.replicas(g) {
		if x.Leads && x.Witness {
			return fmt.Sprintf("witness %v has not handed %s to a storage node; if it cannot, stop it and name it as lost too", x.Node, r.groupName(g))
		}
	}
	return "the survivors have not elected a leader for " + r.groupName(g)
}

// hopeless is the error for a group that these survivors cannot bring back.
func (r *Plan) hopeless(g ids.Group, v voters.Verdict) error {
	if v == voters.Gone {
		return errs.E(errs.NotFound, "", "", "no survivor has a copy of %s", r.groupName(g)).
			WithRemedy("create a new cluster and restore a backup; unum volume export still reads the volumes that the survivors have")
	}
	lost := slices.Clone(r.lost)
	for _, x := range r.replicas(g) {
		if x.Witness {
			lost = append(lost, x.Node)
		}
	}
	return errs.E(errs.Invalid, "", "", "a witness has later changes of %s, but no surviving storage node has the changes before them", r.groupName(g)).
		WithRemedy("to discard those changes, stop the witness, then: %s", Command(lost))
}

// await repeats step until it waits for nothing.
func (r *Plan) await(ctx context.Context, step func() (waiting string, err error)) error {
	for end := time.Now().Add(recoverLimit); ; clock.Sleep(ctx, recoverAgain) {
		waiting, err := step()
		switch {
		case err != nil || waiting == "":
			return err
		case ctx.Err() != nil:
			return errs.E(errs.Interrupted, "", "", "interrupted")
		case time.Now().After(end):
			return errs.E(errs.Timeout, "", "", "after %v, %s", recoverLimit, waiting).WithRemedy("see unum status on the survivors, then repeat: %s", Command(r.lost))
		}
	}
}

// Run recovers. The cluster state comes first, because it says which volumes exist.
func (r *Plan) Run(ctx context.Context) error {
	if err := r.survey(ctx, survivorRequest{Lost: r.lost, Claims: !r.lossless}); err != nil {
		return err
	}
	var claimant ids.Volume
	unclaimed := false
	for _, s := range r.reports {
		claimant, unclaimed = max(claimant, s.Claimant), unclaimed || s.Unclaimed
	}
	if err := r.RescueState(ctx); err != nil {
		return err
	}
	if err := r.await(ctx, func() (string, error) { return r.listUnknown(ctx, claimant, unclaimed) }); err != nil {
		return err
	}
	if err := r.await(ctx, func() (string, error) { return r.reclaim(ctx) }); err != nil {
		return err
	}
	if err := r.await(ctx, func() (string, error) { return r.remove(ctx) }); err != nil {
		return err
	}
	return r.await(ctx, func() (string, error) {
		groups := r.volumeGroups()
		if waiting, err := r.rescue(ctx, groups); waiting != "" || err != nil {
			return waiting, err
		}
		return r.usable(ctx, groups), nil
	})
}

// RescueState is the step of Run that gives the cluster state a leader again.
func (r *Plan) RescueState(ctx context.Context) error {
	return r.await(ctx, func() (string, error) { return r.rescue(ctx, []ids.Group{ids.RecordGroup}) })
}

// rescue surveys the groups and forces new voters on those that are stuck. It returns what it
// waits for, or "" when all that still exist have leaders.
func (r *Plan) rescue(ctx context.Context, groups []ids.Group) (waiting string, err error) {
	if waiting, err = r.surveyReplicas(ctx); waiting != "" || err != nil {
		return waiting, err
	}
	r.gone = nil
	forces := map[ids.Group]voters.Force{}
	for _, g := range groups {
		// A replica that starts later could join in an election of its own.
		if i := slices.IndexFunc(r.survivors, func(p ids.Node) bool { _, has := r.reports[p].Replicas[g]; return !has && r.keeps(p, g) }); i >= 0 {
			waiting = fmt.Sprintf("%v has not opened its replica of %s", r.survivors[i], r.groupName(g))
			continue
		}
		switch v, f := voters.Rescue(r.replicas(g)); {
		case v == voters.Gone && !essential(g):
			r.gone = append(r.gone, g)
		case v == voters.Gone || v == voters.Stranded:
			return "", r.hopeless(g, v)
		case v == voters.Stuck:
			forces[g] = f
			fallthrough
		case v == voters.Settling:
			waiting = r.election(g)
		}
	}
	if len(forces) > 0 && !r.lossless {
		if err := r.survey(ctx, survivorRequest{Forget: slices.Collect(maps.Keys(forces))}); err != nil {
			return "", err
		}
	}
	for g, f := range forces {
		if !r.keeps(f.Node, g) { // the volume returns to it first, so that it keeps the replica
			waiting = r.moveBack(ctx, g, f.Voters)
			continue
		}
		if _, err := r.ask(ctx, f.Node, survivorRequest{Lost: r.lost, Group: g, Force: &f}); err != nil && !errs.Has(err, errs.Busy) {
			return "", err
		}
	}
	return waiting, nil
}

// moveBack begins a volume's move to survivors that still have its replicas, and returns what it waits for.
func (r *Plan) moveBack(ctx context.Context, g ids.Group, to []ids.Node) (waiting string) {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	v, _ := g.Volume()
	c := state.PlacingCommand(state.Placing{Volume: v, Epoch: r.placement(g).Epoch, Target: slices.Sorted(slices.Values(to))})
	for _, p := range to {
		if r.cfg.Catalog.Known()[p].State == state.Leaving { // it cannot be a target
			c = state.Command{Who: principal.Principal{Node: r.cfg.Self}, UpdateMember: &state.UpdateMember{Node: p, State: state.Active}}
		}
	}
	if _, err := r.cfg.State.Do(ctx, c); err != nil {
		return fmt.Sprintf("%s cannot return to %v: %s", r.groupName(g), to[0], errs.Line(err))
	}
	return fmt.Sprintf("%s has not returned to %v", r.groupName(g), to[0])
}

// reclaim moves back the volumes that had moved to the lost nodes, if a survivor has not erased its replica. It precedes
// remove, so that catalog.Lost never holds for a volume that can be recovered. A backup would skip that volume.
func (r *Plan) reclaim(ctx context.Context) (waiting string, err error) {
	if err := r.refresh(ctx); err != nil {
		return "the cluster state does not answer: " + errs.Line(err), nil
	}
	if waiting, err = r.surveyReplicas(ctx); waiting != "" || err != nil {
		return waiting, err
	}
	after := maps.Clone(r.cfg.Catalog.Known())
	for _, p := range r.lost {
		after[p] = state.Member{ID: p, State: state.Removed}
	}
	for _, v := range r.cfg.Catalog.AllVolumes() {
		if !catalog.Lost(&v, after) {
			continue
		}
		g := v.ID.Group()
		all := r.replicas(g)
		switch verdict, f := voters.Rescue(all); verdict {
		case voters.Stranded:
			return "", r.hopeless(g, verdict)
		case voters.Settling:
			waiting = r.election(g)
		case voters.Stuck:
			waiting = r.moveBack(ctx, g, f.Voters)
		case voters.Serving:
			i := slices.IndexFunc(all, func(x voters.Replica) bool { return x.Leads && !x.Witness })
			waiting = r.moveBack(ctx, g, []ids.Node{all[i].Node})
		}
	}
	return waiting, nil
}

// refresh brings the catalog up to date.
func (r *Plan) refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	if err := r.cfg.State.Sync(ctx); err != nil {
		return err
	}
	return r.cfg.Catalog.Refresh()
}

// remove removes the lost nodes from the cluster state.
func (r *Plan) remove(ctx context.Context) (waiting string, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	err = r.refresh(ctx)
	known := r.cfg.Catalog.Known()
	// The lost nodes may have granted job IDs that no survivor knows of. Skipping them precedes
	// the removal so that a repeated recovery neither omits it nor does it again.
	if err == nil && !r.lossless && slices.ContainsFunc(r.lost, func(p ids.Node) bool { return known[p].State.Belongs() }) {
		_, err = r.cfg.State.Do(ctx, state.Command{GrantJobs: state.MaxGrant})
	}
	update := func(p ids.Node, s state.State) {
		if err == nil { // as root of this node, who alone can ask for a recovery
			_, err = r.cfg.State.Do(ctx, state.Command{Who: principal.Principal{Node: r.cfg.Self}, UpdateMember: &state.UpdateMember{Node: p, State: s}})
		}
	}
	for _, p := range r.lost {
		if !known[p].State.Belongs() {
			continue
		}
		if known[r.cfg.Self].State == state.Leaving { // the cluster state refuses to remove the last storage node that stays
			update(r.cfg.Self, state.Active)
		}
		update(p, state.Removed)
		waiting = "the lost nodes have not been removed"
	}
	if err != nil {
		waiting = "the cluster state does not answer: " + errs.Line(err)
	}
	return waiting, nil
}

// usable returns what keeps this node from reading the groups and the survivors' blocks.
func (r *Plan) usable(ctx context.Context, groups []ids.Group) (waiting string) {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	for _, p := range r.survivors {
		if !r.cfg.Tracker.Alive(p) {
			return r.cfg.Catalog.Name(p) + " is not known to be alive"
		}
	}
	var volumes []ids.Volume
	for _, g := range groups {
		if v, _ := g.Volume(); !slices.Contains(r.gone, g) {
			volumes = append(volumes, v)
		}
	}
	if err := r.cfg.Replicas.SyncEach(ctx, volumes); err != nil {
		return "this node cannot read every volume: " + errs.Line(err)
	}
	return ""
}

// warnings says what a recovery with these survivors cannot bring back, besides files.
func (r *Plan) warnings() (out []string) {
	signs := false
	ends := r.cfg.Holder.NotAfter()
	for _, s := range r.reports {
		signs = signs || s.Signs
		if t := time.Unix(s.Certificate, 0); t.Before(ends) {
			ends = t
		}
	}
	if volumes := r.cfg.Catalog.Endangered(func(p ids.Node) bool { return slices.Contains(r.survivors, p) }); volumes != "" {
		out = append(out, "the survivors may lack file content of "+volumes+"; "+ExportHint)
	}
	if len(r.gone) > 0 {
		var names []string
		for _, g := range r.gone {
			names = append(names, r.groupName(g))
		}
		out = append(out, "no survivor has the metadata of "+strings.Join(names, ", ")+"; "+ExportHint)
	}
	if !signs {
		out = append(out, fmt.Sprintf("no survivor has the key of the certificate authority, which only voters keep: no machine can join, and the first node certificate expires at %s. "+
			"Restore %s from a copy of a lost voter, or move the files to a new cluster before then (unum volume send)", ends.Format(time.RFC3339), r.cfg.Dir.Join(datadir.FileCAKey)))
	}
	return out
}
