package agent

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// reassigned says which of the job's tree numbers is somebody else's by now; "" if none is.
func reassigned(p *jobstate.Person, m idmap.Map) string {
	names := append([]string{p.Name}, p.Groups...)
	for i, tree := range proto.IDsOf(p.Tree) {
		if now := m.Name(tree.Kind, tree.Number); i < len(names) && now != names[i] && now != "" && names[i] != "" {
			return fmt.Sprintf("the cluster ID %d, which belonged to %s, now belongs to %s", tree.Number, names[i], now)
		}
	}
	return ""
}

// RunsAs reports whether the job runs with a tree number.
func RunsAs(r *jobstate.Job, k idmap.Kind, tree uint32) bool {
	return slices.Contains(proto.IDsOf(r.Person().Tree), proto.ID{Kind: k, Number: tree})
}

// become finds the numbers under which a job is to run here, or says why it cannot.
func (m *Manager) become(l *proto.Launch, home ids.Node) error {
	ps := proto.OrSameIDs(m.cfg.People)
	if l.As == nil { // release 091ccdd has left it in the record, with the numbers of its home
		l.SetUser(idmap.IDs{UID: l.UID, GID: l.GID, Groups: l.Groups}, ps.Of(home))
	}
	if was := *l.As; reassigned(&was, ps.Map()) != "" { // by an older member, perhaps
		again := *l
		if again.SetUser(was.Home, ps.Of(home)); again.As.Name == was.Name && slices.Equal(again.As.Groups, was.Groups) {
			*l = again
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), proto.SureLimit)
	defer cancel()
	p := *l.As
	own, err := ps.Sure(ctx, func(own idmap.Map) idmap.IDs { return own.ToLocal.IDs(p.Tree) })
	if err != nil {
		return err
	}
	p.Here = own.ToLocal.IDs(p.Tree)
	if why := remapped(&p, own); why != "" {
		return errs.E(errs.Permission, "", "", "on node %v %s", m.cfg.Self, why)
	}
	l.As = &p
	return nil
}

// remapped says how the job's numbers have come to mean somebody else; "" if they have not.
func remapped(p *jobstate.Person, m idmap.Map) string {
	if why := reassigned(p, m); why != "" {
		return why
	}
	for i, tree := range proto.IDsOf(p.Tree) {
		k, here := tree.Kind, proto.IDsOf(p.Here)[i].Number
		if m.Is(k, here, tree.Number) {
			continue
		}
		if now := m.Name(k, m.ToTree.Of(k, here)); now != "" {
			return fmt.Sprintf("the local ID %d, which the job used as %s, now belongs to %s", here, proto.Describe(m, tree), now)
		}
		if k == idmap.User { // a group that has become nobody's gives no rights
			return fmt.Sprintf("%s no longer has the local ID %d", proto.Describe(m, tree), here)
		}
	}
	return ""
}

// Disown kills the jobs whose numbers have come to mean somebody else: on this node, or on that whose files they have.
func (m *Manager) Disown(own idmap.Map) {
	m.mu.Lock()
	js := slices.Collect(maps.Values(m.jobs))
	m.mu.Unlock()
	for _, j := range js {
		r := j.record()
		p := r.Person()
		on, why := m.cfg.Self, remapped(&p, own)
		if p.Seen == 0 && why == "" { // nobody knew then whose number that was at its home
			here, began := p.Here.UID, proto.OrSameIDs(m.cfg.People).Of(r.Home).ToTree.Of(idmap.User, p.Home.UID)
			if !own.Is(idmap.User, here, began) && own.Name(idmap.User, own.ToTree.Of(idmap.User, here)) != own.Name(idmap.User, began) {
				why = fmt.Sprintf("the job's UID %d does not belong to %s, who started it", here, proto.Describe(own, proto.ID{Kind: idmap.User, Number: began}))
			}
		}
		if root := r.Local.Root; why == "" && root != nil && root.Node != 0 && root.Tree.UID != 0 {
			if its := proto.OrSameIDs(m.cfg.People).Of(root.Node); its.Version >= p.Seen { // else this node is behind
				there := jobstate.Person{Tree: root.Tree, Here: root.As}
				on, why = root.Node, remapped(&there, its)
			}
		}
		if why != "" && !r.State.Finished() {
			j.kill(proto.Killed(fmt.Sprintf("on node %v %s", on, why)))
		}
	}
}
