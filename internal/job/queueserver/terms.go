package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// This file applies the cluster's terms to a job as it is submitted or updated: who may use what, and the defaults.

// partitionTag has the partitions that a job names, separated by commas.
const partitionTag = "partition"

// applySettings gives a new submission its partitions, its mail and its defaults.
func (s *Server) applySettings(ctx context.Context, sub *queuestate.Submission, req *api.SubmitRequest, remarks *[]string) error {
	v, q, caller := s.cfg.State.View(), &sub.Request, api.Peer(ctx)
	if req.Tags[partitionTag] != "" || q.Reservation != "" || len(q.Licenses) > 0 {
		s.sync(ctx) // they may have been defined just now
	}
	settings, _, err := v.QueueSettings()
	if err != nil {
		return err
	}
	if q.Partitions, err = choosePartitions(&settings, req.Tags[partitionTag], caller); err != nil {
		return err
	}
	if len(q.Partitions) > 0 {
		if first := settings.Partition(q.Partitions[0]); req.Time == nil { // an explicit 0 asks for no limit
			q.Time = cmp.Or(first.DefaultTime, first.MaxTime)
		}
		sub.Tags = slices.DeleteFunc(sub.Tags, func(l jobstate.Label) bool { return l.Key == partitionTag })
	} else if req.Tags[partitionTag] != "" {
		*remarks = append(*remarks, "the cluster has no partitions, so --partition has no effect")
	}
	if err := mayReserve(&settings, q.Reservation, caller); err != nil {
		return err
	}
	if next := nextReservation(&settings, q.Reservation); next != "" && q.Time == 0 {
		*remarks = append(*remarks, "without --time the job cannot start on the nodes that the later reservation "+next+" has too")
	}
	capacities, err := v.Capacities()
	if err != nil {
		return err
	}
	sub.Mail = s.mailOf(req.Mail, sub, capacities, remarks)
	if limit, err := v.Limit(sub.UID); err == nil && limitMemory(q, limit, capacities) { // an unusable limit lets no job start
		*remarks = append(*remarks, fmt.Sprintf("your memory is limited, so without --mem the job may use %s on each node", units.Bytes(uint64(q.Each.Memory))))
	}
	return nil
}

// choosePartitions returns those of a list of partitions that accept the caller's job, or the default for an empty list.
// While the cluster has none, it accepts any list and returns nothing.
func choosePartitions(settings *queuestate.Settings, list string, caller socket.Cred) (chosen []string, refusal error) {
	if len(settings.Partitions) == 0 {
		return nil, nil
	}
	names := strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
	var all []string
	for _, p := range settings.Partitions {
		if all = append(all, p.Name); p.Default && len(names) == 0 {
			names = []string{p.Name}
		}
	}
	if len(names) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "the job names no partition, and none is the default").WithRemedy("--partition with one of %s", strings.Join(all, ", "))
	}
	for _, name := range names {
		switch p := settings.Partition(name); {
		case p == nil:
			return nil, errs.E(errs.Invalid, "", "", "invalid partition %.80q: the cluster has %s", name, strings.Join(all, ", ")).WithRemedy("sinfo")
		case p.Closed:
			refusal = cmp.Or[error](refusal, errs.E(errs.Invalid, "", "", "partition %s accepts no jobs at present", name).WithRemedy("sinfo"))
		case len(p.Groups) > 0 && !caller.Root() && !inGroups(p.Groups, caller):
			refusal = cmp.Or[error](refusal, errs.E(errs.Permission, "", "", "partition %s is only for the groups %s", name, strings.Join(namesOf(p.Groups), ", ")))
		case !slices.Contains(chosen, name):
			chosen = append(chosen, name)
		}
	}
	if len(chosen) == 0 {
		return nil, refusal
	}
	return chosen, nil
}

func inGroups(groups []queuestate.Party, c socket.Cred) bool {
	return queuestate.Among(groups, c.GID) || queuestate.Among(groups, c.Groups...)
}

// mayReserve refuses a reservation that is not the caller's. Admit refuses one that does not exist.
func mayReserve(settings *queuestate.Settings, name string, c socket.Cred) error {
	w := settings.Reservation(name)
	if w == nil || c.Root() || queuestate.Among(w.Users, c.UID) || queuestate.Among(w.Users, c.Also...) || inGroups(w.Groups, c) {
		return nil
	}
	return errs.E(errs.Permission, "", "", "reservation %s is for other users", name).WithRemedy("scontrol show reservation")
}

// nextReservation returns the name of a later reservation that has a node of the named one, or "".
func nextReservation(settings *queuestate.Settings, name string) string {
	own := settings.Reservation(name)
	for _, w := range settings.Reservations {
		if own != nil && w.Start > own.Start && overlap(w.Nodes, own.Nodes) {
			return w.Name
		}
	}
	return ""
}

func overlap(a, b []ids.Node) bool {
	return slices.ContainsFunc(a, func(n ids.Node) bool { return slices.Contains(b, n) })
}

// limitMemory gives a request without memory its CPUs' part of its user's limit, or of a node if that is less, and reports
// whether it did. Nodes enforce only stated memory, so the job could otherwise use any amount. An exclusive job counts
// with all memory of its nodes anyway.
func limitMemory(q *queuestate.Request, limit queuestate.Holding, nodes []queuestate.Capacity) bool {
	most := limit.Amount
	if most.Memory == 0 || q.Each.Memory != 0 || q.Exclusive {
		return false
	}
	part := func(memory int64, cpus, of queuestate.CPUs) int64 {
		return int64(float64(memory) * min(float64(cpus)/float64(max(of, 1)), 1))
	}
	set := func(each *queuestate.Amount, width uint32) {
		each.Memory = min(most.Memory/int64(max(width, 1)), part(most.Memory, each.CPUs, most.CPUs))
		for _, n := range nodes {
			each.Memory = min(each.Memory, part(n.Amount.Memory, each.CPUs, n.Amount.CPUs))
		}
		each.Memory = max(each.Memory&^(1<<20-1), 1<<20)
	}
	set(&q.Each, q.Nodes)
	for i := range q.Layouts {
		set(&q.Layouts[i].Each, q.Layouts[i].Nodes)
	}
	return true
}
