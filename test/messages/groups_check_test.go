package messages

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// groupEvent is a line in the history of a process that uses a group.
type groupEvent struct {
	verb    string // sent: the send was acknowledged; got; acked: the reader's Ack has returned
	number  int
	data    string // RUN/SEQUENCE, where a sender's run counts from 1
	members string // of got: the joins and departures since the previous message
}

func (e groupEvent) String() string {
	return fmt.Sprintf("%s,%d,%s,%s\n", e.verb, e.number, e.data, e.members)
}

func parseGroupEvents(text string) (events []groupEvent, err error) {
	for line := range strings.Lines(text) {
		f := strings.Split(line, ",")
		if !strings.HasSuffix(line, "\n") { // its process was killed
			break
		} else if len(f) != 4 {
			return nil, fmt.Errorf("malformed line %q", line)
		}
		e := groupEvent{verb: f[0], data: f[2], members: strings.TrimSpace(f[3])}
		if e.number, err = strconv.Atoi(f[1]); err != nil {
			return nil, err
		}
		events = append(events, e)
	}
	return events, nil
}

// groupHistory is what all processes have seen. A power loss ends a process's run, and another run replaces it.
type groupHistory struct {
	log       []groupEvent     // the whole group, read at the end
	sent      []groupEvent     // by all senders
	receivers [][][]groupEvent // by name and run; each has read to the end
}

func (h groupHistory) check() error {
	// A run sends again only after an acknowledgement, so the group must have a prefix of what it tried to send.
	counts := map[string]int{}
	for i, e := range h.log {
		run, _, _ := strings.Cut(e.data, "/")
		counts[run]++
		if want := fmt.Sprint(run, "/", counts[run]); e.number != i+1 || e.data != want {
			return fmt.Errorf("the group has %s as number %d, want %s as number %d", e.data, e.number, want, i+1)
		}
	}
	inLog := func(e groupEvent) bool {
		return e.number >= 1 && e.number <= len(h.log) && h.log[e.number-1].data == e.data
	}
	for _, e := range h.sent {
		if !inLog(e) {
			return fmt.Errorf("%s was acknowledged as number %d, but the group does not have it there", e.data, e.number)
		}
	}
	for name, runs := range h.receivers {
		acked, highest := 0, 0
		for run, events := range runs {
			last := 0
			for _, e := range events {
				var fault string
				switch {
				case e.verb == "acked":
					acked = max(acked, e.number)
					continue
				case !inLog(e):
					fault = "which the group does not have there"
				case e.number <= acked:
					fault = "which it had acknowledged"
				case last == 0 && e.number > highest+1, last > 0 && e.number != last+1:
					fault = fmt.Sprint("after number ", cmp.Or(last, highest))
				case last > 0 && e.members != h.log[e.number-1].members:
					fault = fmt.Sprintf("after the member changes %q instead of %q", e.members, h.log[e.number-1].members)
				default:
					last, highest = e.number, max(highest, e.number)
					continue
				}
				return fmt.Errorf("receiver %d, run %d, got %s as number %d, %s", name, run, e.data, e.number, fault)
			}
		}
		if highest != len(h.log) {
			return fmt.Errorf("receiver %d got %d of %d messages", name, highest, len(h.log))
		}
	}
	return nil
}

func TestGroupCheckSeesPlantedFaults(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Messages)
	t.Parallel()
	// Each word is NUMBER=DATA, NUMBER=DATA=MEMBERS or a NUMBER that is acknowledged. "|" begins another run.
	events := func(words string) (all []groupEvent) {
		for word := range strings.FieldsSeq(words) {
			f, verb := append(strings.Split(word, "="), "", ""), "got"
			if f[1] == "" {
				verb = "acked"
			}
			e, err := parseGroupEvents(strings.Join(slices.Insert(f[:3], 0, verb), ",") + "\ngot,9,torn")
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, e...)
		}
		return all
	}
	const whole = "1=a/1 2=b/1 3=a/2=+r-s 4=a/3"
	for _, tc := range []struct{ name, log, sent, got, want string }{
		{"no fault", whole, whole, whole, ""},
		{"sender killed before an acknowledgement", whole, "1=a/1", whole, ""},
		{"unacknowledged messages come again", whole, whole, "1=a/1 1 2=b/1 3=a/2=+r-s | | 2=b/1 | 3=a/2 4=a/3 4", ""},
		{"tail lost", "1=a/1", "1=a/1 2=a/2", "1=a/1", "a/2 was acknowledged"},
		{"acknowledged message overwritten", "1=a/1", "1=a/1 1=b/1", "1=a/1", "b/1 was acknowledged"},
		{"middle lost", "1=a/1 2=a/3", "", "1=a/1 2=a/3", "want a/2"},
		{"send doubled", "1=a/1 2=a/1", "2=a/1", "1=a/1 2=a/1", "want a/2"},
		{"sends reordered", "1=a/2 2=a/1", "1=a/2 2=a/1", "1=a/2 2=a/1", "want a/1"},
		{"number skipped", "1=a/1 3=a/2", "", "", "as number 2"},
		{"two orders", whole, whole, "1=b/1 2=a/1 3=a/2=+r-s 4=a/3", "does not have there"},
		{"delivered, then lost", "1=a/1", "1=a/1", "1=a/1 2=a/2", "does not have there"},
		{"delivery skipped", whole, whole, "1=a/1 2=b/1 4=a/3", "after number 2"},
		{"delivery doubled", whole, whole, "1=a/1 " + whole, "after number 1"},
		{"deliveries reordered", whole, whole, "2=b/1 1=a/1 3=a/2=+r-s 4=a/3", "after number 0"},
		{"resumed too late", whole, whole, "1=a/1 2=b/1 | 4=a/3", "after number 2"},
		{"resumed too early", whole, whole, "1=a/1 1 | " + whole, "had acknowledged"},
		{"member changes reordered", whole, whole, "1=a/1 2=b/1 3=a/2=-s+r 4=a/3", "member changes"},
		{"tail not delivered", whole, whole, "1=a/1 2=b/1", "got 2 of 4"},
	} {
		h := groupHistory{events(tc.log), events(tc.sent), make([][][]groupEvent, 1)}
		for run := range strings.SplitSeq(tc.got, "|") {
			h.receivers[0] = append(h.receivers[0], events(run))
		}
		if err := h.check(); (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
	}
}
