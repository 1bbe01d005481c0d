package slurm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// modify runs scontrol create, update or delete. One of the settings names the item.
func (c *call) modify(ctx context.Context, op api.ChangeSiteRequest_Op, words []string) error {
	unnamed := false // a new reservation needs no name
	if len(words) > 1 && strings.Contains(words[1], "=") {
		if kind := keyword(words[0], "reservation", "partition", "license"); kind != "" {
			words, unnamed = words[1:], kind == "reservation" && op == api.ChangeSiteRequest_CREATE
		}
	}
	settings, err := parseSettings(words)
	if err != nil {
		return err
	}
	// In this order, because a job has a reservation and a partition, and a reservation may name a partition.
	for _, keys := range [][]string{{"jobid", "job"}, {"reservationname", "reservation", "res"}, {"nodename"}, {"partitionname", "partition"}, {"licensename", "license"}, {"node"}} {
		name, found := take(&settings, keys...)
		kind := keys[0]
		switch ofSite := kind != "jobid" && kind != "nodename" && kind != "node"; {
		case !found && !(unnamed && kind == "reservationname"):
			continue
		case found && name == "":
			return fmt.Errorf("%s needs a value", kind)
		case !ofSite && op != api.ChangeSiteRequest_UPDATE:
			return errors.New("only partitions, reservations and licences can be created or deleted")
		case op == api.ChangeSiteRequest_UPDATE && len(settings) == 0:
			return errors.New("no changes specified")
		case op == api.ChangeSiteRequest_DELETE && len(settings) > 0:
			return fmt.Errorf("delete takes only a name, but %s follows", settings[0].key)
		case ofSite:
			return c.changeSite(ctx, op, kind, name, settings)
		case kind == "jobid":
			return c.updateJobs(ctx, name, settings)
		}
		return c.updateNodes(ctx, name, settings)
	}
	return errors.New("no item is named; give JobId=, NodeName=, PartitionName=, ReservationName= or LicenseName=")
}

func (c *call) updateJobs(ctx context.Context, list string, settings []setting) error {
	named, err := wholeJobs([]string{list})
	if err != nil {
		return err
	}
	var faults []error
	for _, id := range named {
		if err := c.updateJob(ctx, id, settings); err != nil {
			for line := range strings.SplitSeq(err.Error(), "\n") {
				if !strings.HasPrefix(line, "try: ") {
					line = "job " + id.text + ": " + line
				}
				faults = append(faults, errors.New(line))
			}
		}
	}
	return errors.Join(faults...)
}

func (c *call) updateJob(ctx context.Context, id jobID, settings []setting) error {
	jobs, err := c.jobs(ctx, &filter{ids: []jobID{id}})
	switch {
	case err != nil:
		return err
	case len(jobs) == 0:
		return fmt.Errorf("%s", invalidJob) // capitalized, as tools expect it
	case len(id.indexes) > 0 || jobs[0].Submission != id.job:
		return fmt.Errorf("only the whole array %d can be updated", jobs[0].Submission)
	}
	req, hold, err := c.jobUpdate(jobs[0], settings)
	if err != nil {
		return err
	}
	return c.ask(ctx, func(ctx context.Context) error {
		if !hold || len(settings) > 1 {
			resp, err := c.client.Queue.Update(ctx, req)
			if c.warnAll(resp.GetRemarks()); err != nil || !hold {
				return err
			}
		}
		return c.change(ctx, api.ChangeQueueRequest_HOLD, id.job, nil)
	})
}

// jobUpdate returns the request for some settings. As in Slurm, the priority 0 holds the job.
func (c *call) jobUpdate(j job, settings []setting) (req *api.UpdateJobRequest, hold bool, err error) {
	req = &api.UpdateJobRequest{Job: j.Submission, Tags: map[string]string{}}
	tag := func(name string) func(setting) error {
		return func(s setting) error { req.Tags[name] = s.value; return nil }
	}
	text := func(field **string) func(setting) error {
		return func(s setting) error { *field = &s.value; return nil }
	}
	priority := func(s setting, sign int32) error {
		n, err := strconv.ParseInt(s.value, 10, 31)
		if req.Priority = new(sign * int32(n)); err != nil {
			return fmt.Errorf("%q: want a whole number", s.value)
		}
		return nil
	}
	mail := func() *api.Mail {
		if req.Mail == nil {
			req.Mail = proto.CloneOf(cmp.Or(j.Mail, new(api.Mail)))
		}
		return req.Mail
	}
	err = setters{
		"Account": tag("account"), "Comment": tag("comment"), "QOS": tag("qos"), "WCKey": tag("wckey"),
		"JobName Name": text(&req.Name), "Partition": text(&req.Partition), "ReservationName": text(&req.Reservation),
		"Nice": func(s setting) error { return priority(s, -1) },
		"Priority": func(s setting) error {
			if hold = s.value == "0"; hold {
				return nil
			}
			return priority(s, 1)
		},
		"TimeLimit+": func(s setting) (err error) {
			req.Time, err = newLimit(j.TimeLimit.AsDuration(), s)
			return err
		},
		"ArrayTaskThrottle": func(s setting) error {
			n, err := s.count()
			req.ArrayLimit = &n
			return err
		},
		"Requeue": func(s setting) error {
			yes, err := s.yes()
			req.NoRestart = new(!yes)
			return err
		},
		"StartTime EligibleTime": func(s setting) (err error) {
			req.Begin, err = s.time()
			return err
		},
		"Dependency": func(s setting) (err error) {
			if s.value == "0" {
				s.value = ""
			}
			req.Dependencies, err = submit.ParseDependencies(s.value)
			return err
		},
		"MailUser": func(s setting) error { mail().To = s.value; return nil },
		"MailType": func(s setting) error {
			unsent, err := submit.AddMailEvents(mail(), "NONE,"+s.value)
			if len(unsent) > 0 {
				c.warn("no mail is sent for " + strings.Join(unsent, ", "))
			}
			return err
		},
	}.apply(settings)
	return req, hold, err
}

// newLimit applies TimeLimit=TIME, or a change as in TimeLimit+=TIME or TimeLimit=-TIME.
func newLimit(old time.Duration, s setting) (*durationpb.Duration, error) {
	if rest := strings.TrimLeft(s.value, "+-"); s.sign == 0 && len(rest) == len(s.value)-1 {
		s.sign, s.value = map[byte]int{'+': 1, '-': -1}[s.value[0]], rest
	}
	d, err := slurmopt.ParseDuration(s.value)
	switch {
	case err != nil || s.sign == 0:
		return durationpb.New(d), err
	case old == 0:
		return nil, errors.New("the job has no limit to add to or subtract from")
	case d == 0 || s.sign < 0 && d >= old:
		return nil, fmt.Errorf("%s cannot be changed by %s", longDuration(old), s.value)
	}
	return durationpb.New(old + time.Duration(s.sign)*d), nil
}

// updateNodes drains or resumes nodes. Unlike unum drain, it leaves their jobs where they are.
func (c *call) updateNodes(ctx context.Context, names string, settings []setting) error {
	var state, reason string
	err := setters{
		"Reason": func(s setting) error {
			if reason = s.value; len(reason) > queuestate.MaxText {
				return fmt.Errorf("it has more than %d bytes", queuestate.MaxText)
			}
			return nil
		},
		"State": func(s setting) error {
			if state = keyword(strings.TrimSuffix(strings.ToUpper(s.value), "ED"), "DRAIN", "RESUME", "UNDRAIN", "IDLE"); state == "" {
				return fmt.Errorf("%q: want DRAIN or RESUME\ntry: unum drain --kill, which also ends a node's jobs", s.value)
			}
			return nil
		},
	}.apply(settings)
	switch {
	case err != nil:
		return err
	case state == "" || state == "DRAIN" && strings.TrimSpace(reason) == "":
		return errors.New("want State=DRAIN with a Reason, or State=RESUME")
	case strings.EqualFold(names, "ALL"):
		names = ""
	}
	nodes, err := c.nodes(ctx, names)
	for _, n := range nodes {
		id := ids.Node(n.Node)
		if failed := c.ask(ctx, func(ctx context.Context) (err error) {
			if state == "DRAIN" {
				_, err = c.client.Record.Put(ctx, &api.PutRequest{Key: jobstate.DrainedPrefix + id.String(), Value: []byte(reason)})
			} else {
				_, err = c.client.Node.Undrain(ctx, &api.UndrainRequest{Node: c.client.NodeName(ctx, id)})
			}
			return err
		}); failed != nil {
			return fmt.Errorf("node %s: %w", n.Host, failed)
		}
	}
	return err
}
