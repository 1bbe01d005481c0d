package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/hostlist"
	"github.com/unum-os/unum/internal/control/api"
)

// site returns the partitions, reservations and licences.
func (c *call) site(ctx context.Context) (site *api.SiteResponse, err error) {
	err = c.ask(ctx, func(ctx context.Context) (err error) {
		site, err = c.client.Queue.Site(ctx, &api.SiteRequest{})
		return err
	})
	return site, err
}

// partitions returns those of the site. While there are none, one of all nodes stands in.
func partitions(site *api.SiteResponse, all []*api.QueueNode) []*api.Partition {
	if len(site.Partitions) > 0 {
		return site.Partitions
	}
	return []*api.Partition{{Name: partition, Default: true, AllNodes: true, Nodes: hostsOf(all)}}
}

type named interface{ GetName() string }

// find returns the item of a kind that has a name.
func find[T named](kind, name string, items []T) (item T, err error) {
	if i := slices.IndexFunc(items, func(item T) bool { return item.GetName() == name }); i >= 0 {
		return items[i], nil
	}
	return item, fmt.Errorf("%s %s not found", kind, name)
}

// changeSite creates, updates or deletes the item that key names.
func (c *call) changeSite(ctx context.Context, op api.ChangeSiteRequest_Op, key, name string, settings []setting) error {
	site, err := c.site(ctx)
	if err != nil {
		return err
	}
	req, created := &api.ChangeSiteRequest{Op: op}, ""
	creates, edits := op == api.ChangeSiteRequest_CREATE, op != api.ChangeSiteRequest_DELETE
	switch key {
	case "partitionname":
		p := &api.Partition{Name: name}
		if !creates {
			p, err = find("partition", name, site.Partitions)
		}
		if req.Item = (&api.ChangeSiteRequest_Partition{Partition: p}); err == nil && edits {
			err = editPartition(p, settings)
		}
	case "licensename":
		l := &api.License{Name: name}
		if !creates {
			l, err = find("license", name, site.Licenses)
		}
		if req.Item = (&api.ChangeSiteRequest_License{License: l}); err == nil && edits {
			err = editLicense(l, settings)
		}
	default:
		r := &api.Reservation{Name: name}
		if !creates {
			r, err = find("reservation", name, site.Reservations)
		}
		if req.Item = (&api.ChangeSiteRequest_Reservation{Reservation: r}); err == nil && edits {
			err = editReservation(r, site, settings)
			created = r.Name
		}
	}
	if err != nil {
		return err
	}
	return c.ask(ctx, func(ctx context.Context) error {
		resp, err := c.client.Queue.ChangeSite(ctx, req)
		if c.warnAll(resp.GetRemarks()); err == nil && created != "" && creates {
			_, err = fmt.Fprintln(c.out, "Reservation created:", created)
		} else if err == nil && created != "" {
			_, err = fmt.Fprintln(c.out, "Reservation updated.")
		}
		return err
	})
}

// partitionStates are Slurm's names for a partition's flags: 1 counts for Down, and 2 for Closed.
var partitionStates = []string{"UP", "DOWN", "DRAIN", "INACTIVE"}

func partitionState(p *api.Partition) string {
	i := 0
	if p.Down {
		i++
	}
	if p.Closed {
		i += 2
	}
	return partitionStates[i]
}

func editPartition(p *api.Partition, settings []setting) error {
	err := setters{
		"Nodes+": func(s setting) error {
			hosts, all, err := s.hosts(p.Nodes)
			p.Nodes, p.AllNodes = hosts, all || p.AllNodes && s.sign > 0
			return err
		},
		"Default":     func(s setting) (err error) { p.Default, err = s.yes(); return err },
		"Movable":     func(s setting) (err error) { p.Movable, err = s.yes(); return err },
		"MaxTime":     func(s setting) (err error) { p.MaxTime, err = s.duration(); return err },
		"DefaultTime": func(s setting) (err error) { p.DefaultTime, err = s.duration(); return err },
		"MaxNodes":    func(s setting) (err error) { p.MaxNodes, err = s.count(); return err },
		"AllowGroups+": func(s setting) error {
			if strings.EqualFold(s.value, "ALL") && s.sign >= 0 || s.sign > 0 && len(p.Groups) == 0 {
				p.Groups = nil
			} else if p.Groups = s.list(p.Groups, commaList(s.value)); len(p.Groups) == 0 {
				return errors.New("no group remains; write ALL to admit everybody")
			}
			return nil
		},
		"State": func(s setting) error {
			i := slices.Index(partitionStates, keyword(s.value, partitionStates...))
			if p.Down, p.Closed = i&1 != 0, i&2 != 0; i < 0 {
				return fmt.Errorf("%q: want one of %s", s.value, strings.Join(partitionStates, ", "))
			}
			return nil
		},
	}.apply(settings)
	if err == nil && len(p.Nodes) == 0 && !p.AllNodes {
		return errors.New("a partition needs Nodes=HOSTS or Nodes=ALL")
	}
	if p.AllNodes {
		p.Nodes, p.AllNodes = nil, false
	}
	return err
}

func editLicense(l *api.License, settings []setting) error {
	if len(settings) == 0 {
		return errors.New("a licence needs Total=COUNT")
	}
	return setters{"Total Count": func(s setting) (err error) {
		if l.Total, err = s.count(); err == nil && l.Total == 0 && s.value != "0" {
			return fmt.Errorf("%q: want a whole number", s.value)
		}
		return err
	}}.apply(settings)
}

func editReservation(r *api.Reservation, site *api.SiteResponse, settings []setting) error {
	var length *durationpb.Duration // a new start moves the end too
	if r.End != nil {
		length = durationpb.New(r.End.AsTime().Sub(r.Start.AsTime()))
	}
	var end *timestamppb.Timestamp
	var within *api.Partition
	isNew, timed, listed, allNodes := r.Start == nil, false, false, false
	names := func(list *[]string) func(setting) error {
		return func(s setting) error {
			if slices.ContainsFunc(commaList(s.value), func(name string) bool { return name[0] == '-' }) {
				return errors.New("name those who may use the reservation, not those who may not")
			}
			*list = s.list(*list, commaList(s.value))
			return nil
		}
	}
	err := setters{
		"StartTime": func(s setting) (err error) { r.Start, err = s.time(); return err },
		"EndTime":   func(s setting) (err error) { end, err = s.time(); return err },
		"Duration": func(s setting) (err error) {
			if length, err = s.duration(); err == nil && length == nil && keyword(s.value, "UNLIMITED", "INFINITE") == "" {
				return fmt.Errorf("%q: want more than 0, or UNLIMITED", s.value)
			}
			timed = true
			return err
		},
		"Nodes+": func(s setting) (err error) {
			r.Nodes, allNodes, err = s.hosts(r.Nodes)
			listed = !allNodes
			return err
		},
		"PartitionName": func(s setting) (err error) { within, err = find("partition", s.value, site.Partitions); return err },
		"Users+":        names(&r.Users),
		"Groups+":       names(&r.Groups),
		"Flags": func(s setting) error { // every reservation has whole nodes, and may begin while jobs still run there
			for _, flag := range commaList(s.value) {
				if keyword(flag, "MAINT", "IGNORE_JOBS", "SPEC_NODES") == "" {
					return fmt.Errorf("%s is not supported", flag)
				}
			}
			return nil
		},
	}.apply(settings)
	if err != nil {
		return err
	}
	if within != nil && !listed {
		r.Nodes = within.Nodes
	}
	switch {
	case timed && end != nil:
		return errors.New("give either Duration or EndTime")
	case isNew && (r.Start == nil || !timed && end == nil):
		return errors.New("a reservation needs StartTime, and Duration or EndTime")
	case len(r.Nodes) == 0 && (!allNodes || within != nil):
		return errors.New("a reservation needs Nodes=HOSTS, Nodes=ALL or a PartitionName with nodes")
	case len(r.Users)+len(r.Groups) == 0:
		return errors.New("a reservation needs Users or Groups; with Users=root, only root may use it")
	case end == nil && length != nil:
		end = timestamppb.New(r.Start.AsTime().Add(length.AsDuration()))
	}
	r.End = end
	for n := 1; r.Name == ""; n++ { // as Slurm names it
		name := slices.Concat(r.Users, r.Groups)[0] + "_" + number(n)
		if _, err := find("", name, site.Reservations); err != nil {
			r.Name = name
		}
	}
	return nil
}

// show prints all items of a kind, or the one with a name.
func show[T named](c *call, kind, name, none string, items []T, lines func(T) []string) error {
	if name != "" {
		item, err := find(kind, name, items)
		if err != nil {
			return err
		}
		items = []T{item}
	}
	text := ""
	for _, item := range items {
		text += c.record(lines(item)...)
	}
	_, err := io.WriteString(c.out, cmp.Or(text, none+"\n"))
	return err
}

func (c *call) showSite(ctx context.Context, kind, name string) error {
	site, err := c.site(ctx)
	if err != nil {
		return err
	}
	if kind == "licenses" {
		return show(c, "license", name, "No licenses configured.", site.Licenses, func(l *api.License) []string {
			return []string{"LicenseName=" + l.Name, fmt.Sprintf("Total=%d Used=%d Free=%d Remote=no", l.Total, l.Used, l.Total-min(l.Used, l.Total))}
		})
	}
	all, err := c.nodes(ctx, "")
	if err != nil {
		return err
	}
	cpus := func(hosts []string) int64 { return group{nodes: nodesNamed(all, hosts)}.cpus().total() }
	if kind == "reservations" {
		return show(c, "reservation", name, "No reservations in the system", site.Reservations, func(r *api.Reservation) []string {
			return []string{
				fmt.Sprintf("ReservationName=%s StartTime=%s EndTime=%s Duration=%s", r.Name, timeText(r.Start, "Unknown"), timeText(r.End, "Unknown"), reservedFor(r)),
				fmt.Sprintf("Nodes=%s NodeCnt=%d CoreCnt=%d", hostlist.Format(r.Nodes), len(r.Nodes), cpus(r.Nodes)),
				fmt.Sprintf("Users=%s Groups=%s State=%s", listText(r.Users, "(null)"), listText(r.Groups, "(null)"), reservationState(r))}
		})
	}
	return show(c, "partition", name, "", partitions(site, all), func(p *api.Partition) []string {
		lines := []string{
			"PartitionName=" + p.Name,
			"AllowGroups=" + listText(p.Groups, "ALL"),
			fmt.Sprintf("Default=%s DefaultTime=%s MaxTime=%s MaxNodes=%s", map[bool]string{true: "YES", false: "NO"}[p.Default],
				limitText(p.DefaultTime, longDuration, "NONE"), limitText(p.MaxTime, longDuration, "UNLIMITED"), countText(p.MaxNodes, "UNLIMITED")),
			"Nodes=" + cmp.Or(hostlist.Format(p.Nodes), "(null)"),
			fmt.Sprintf("State=%s TotalCPUs=%d TotalNodes=%d", partitionState(p), cpus(p.Nodes), len(p.Nodes))}
		if p.Movable { // Slurm has no such key
			lines = append(lines, "Movable=YES")
		}
		return lines
	})
}

func reservationState(r *api.Reservation) string {
	if r.Start.AsTime().After(time.Now()) {
		return "INACTIVE"
	}
	return "ACTIVE"
}

func reservedFor(r *api.Reservation) string {
	if r.End == nil {
		return "UNLIMITED"
	}
	return longDuration(r.End.AsTime().Sub(r.Start.AsTime()))
}

var reservationFields = fields[*api.Reservation]{
	{letter: 'n', header: "RESV_NAME", text: (*api.Reservation).GetName},
	{letter: 't', header: "STATE", text: reservationState},
	{letter: 'S', header: "START_TIME", text: func(r *api.Reservation) string { return timeText(r.Start, "Unknown") }},
	{letter: 'e', header: "END_TIME", text: func(r *api.Reservation) string { return timeText(r.End, "Unknown") }},
	{letter: 'l', header: "DURATION", text: reservedFor},
	{letter: 'N', header: "NODELIST", text: func(r *api.Reservation) string { return hostlist.Format(r.Nodes) }},
}

// listReservations is sinfo --reservation.
func (c *call) listReservations(all []*api.Reservation) error {
	if len(all) == 0 {
		_, err := fmt.Fprintln(c.out, "No reservations in the system")
		return err
	}
	width := len("RESV_NAME")
	for _, r := range all {
		width = max(width, len(r.Name))
	}
	l, err := reservationFields.parseLetters("%" + number(width) + "n  %.8t  %.19S  %.19e  %.12l  %N")
	if err != nil {
		return err
	}
	return l.write(c.out, !c.has("noheader"), all)
}
