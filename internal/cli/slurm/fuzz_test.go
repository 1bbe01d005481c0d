package slurm

import (
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/unum-os/unum/internal/base/hostlist"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// FuzzFormats checks that no format fails while printing, and that a job's text adds no line or control character.
func FuzzFormats(f *testing.F) {
	for _, format := range []string{squeueLong, "%j|%k%%", "Name:.3|,Comment:", "JobName%-1,comment%0 State", "%.", "%9999i", "j,-M"} {
		f.Add(format, "a|b\x1b\n\xff")
	}
	f.Fuzz(func(t *testing.T, format, text string) {
		if strings.ContainsFunc(format, unicode.IsControl) {
			return
		}
		e := sampleQueue()[1]
		e.Name, e.User, e.Cwd, e.Tags["comment"] = text, text, []byte(text), text
		rows := []job{{QueueEntry: e}, {QueueEntry: &api.QueueEntry{}}}
		if compare, err := squeueFields.parseOrder(format); err == nil && compare(rows[0], rows[1]) != -compare(rows[1], rows[0]) {
			t.Error("the order is not antisymmetric")
		}
		for _, parse := range []func(string) (layout[job], error){squeueFields.parseLetters, squeueFields.parseNames, sacctFields.parseRuled} {
			var out strings.Builder
			if l, err := parse(format); err != nil || l.write(&out, false, rows) != nil {
				continue
			}
			if strings.Count(out.String(), "\n") != len(rows) || strings.ContainsFunc(strings.ReplaceAll(out.String(), "\n", ""), unicode.IsControl) {
				t.Errorf("%q", &out)
			}
		}
	})
}

// FuzzJobIDs checks that an ID reads back from the form that squeue prints.
func FuzzJobIDs(f *testing.F) {
	for _, text := range []string{"12", "12_3,13.0", "12_[1-9:2,4%3] 7_*", "1_[0-4294967295]", "12_[", "_"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		ids, _ := parseJobIDs(text)
		for _, id := range ids {
			printed := job{QueueEntry: &api.QueueEntry{Job: id.job, Submission: id.job, ArrayLimit: 2}, tasks: id.indexes}.id()
			if again, ok := parseJobID(printed); !ok || again.job != id.job || queueview.Spell(again.indexes) != queueview.Spell(id.indexes) {
				t.Errorf("%q is printed as %q, which reads as %v", id.text, printed, again)
			}
		}
	})
}

// FuzzHostList checks that an abbreviated list expands to the same hosts.
func FuzzHostList(f *testing.F) {
	for _, text := range []string{"n8,n9,n10,n010,n011,n09,a,1,2", "r[1-2]n[09-11],x99999999999,x100000000000"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		hosts, err := slurmopt.ParseHosts(text)
		if err != nil {
			return
		}
		if again, err := slurmopt.ParseHosts(hostlist.Format(hosts)); err != nil || !slices.Equal(again, hosts) {
			t.Errorf("%q becomes %q, %v", hosts, hostlist.Format(hosts), err)
		}
	})
}

func TestIntersectAgreesWithSets(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	some := func() *api.IndexRange {
		first, step := random.Uint32N(30), 1+random.Uint32N(4)
		return &api.IndexRange{First: first, Last: first + step*random.Uint32N(8), Step: step}
	}
	for range 1000 {
		has, asked := []*api.IndexRange{some()}, []*api.IndexRange{some(), some(), some()}
		all := slices.Collect(indexesOf(asked))
		want := slices.DeleteFunc(slices.Collect(indexesOf(has)), func(i uint32) bool { return !slices.Contains(all, i) })
		wanted, _ := union(asked)
		if got := slices.Collect(indexesOf(intersect(has, wanted))); !slices.Equal(got, want) {
			t.Fatalf("%s and %s: %v, want %v", queueview.Spell(has), queueview.Spell(asked), got, want)
		}
	}
}

// FuzzSettings checks that no setting of scontrol turns a list of nodes or groups into the empty list, which means all.
func FuzzSettings(f *testing.F) {
	for _, line := range []string{"Nodes-=n03,gamma", "nodes= allow-=ml", "Nodes+=n[1-3] State=d", "TimeLimit=-5 Dependency=after:1+2", "Dur=5 Users+=,", "a b"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		settings, err := parseSettings(strings.Fields(line))
		if err != nil {
			return
		}
		site, all := sampleSite(), strings.Contains(strings.ToUpper(line), "=ALL")
		if p := site.Partitions[1]; editPartition(p, settings) == nil && !all && (len(p.Nodes) == 0 || len(p.Groups) == 0) {
			t.Errorf("partition %v", p)
		}
		if r := site.Reservations[0]; editReservation(r, sampleSite(), settings) == nil && !all && len(r.Nodes) == 0 {
			t.Errorf("reservation %v", r)
		}
		c := &call{Command: &Command{}, errOut: io.Discard}
		if req, _, err := c.jobUpdate(job{QueueEntry: sampleQueue()[1]}, settings); err == nil && req.Time.AsDuration() < 0 {
			t.Errorf("update %v", req)
		}
	})
}
