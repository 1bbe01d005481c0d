package jobopt

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/patience"
)

var commands = []Command{Run, Each, Submit, Schedule, Service}

func TestEachCommandHasAnOptionOrSaysWhyNot(t *testing.T) {
	for i := range Options {
		o := &Options[i]
		for _, c := range commands {
			_, has := o.Help(c)
			if why, _ := find(o.refusals, c); !has && why == "" {
				t.Errorf("command %d lacks --%s without a reason", c, o.Name)
			}
		}
		for _, name := range append([]string{o.Name}, o.aliases...) {
			if Find(name) != o || o.Short != "" && FindShort(o.Short) != o {
				t.Errorf("--%s names two options", name)
			}
		}
	}
}

func TestParse(t *testing.T) {
	for _, c := range []struct {
		name, text string
		accepted   Command // of those that have the option
		want       Value
	}{
		{"timeout", "2d", all, Value{Duration: 48 * time.Hour}},
		{"time", "1:30:00", all, Value{Duration: 90 * time.Minute}},
		{"time", "0", Each, Value{}},
		{"time", "10", 0, Value{}},
		{"mem", "1.5G", all, Value{Bytes: 3 << 29}},
		{"mem", "1048576", Run | Each | Service, Value{Bytes: 1 << 20}},
		{"mem", "100", Run | Each | Service, Value{Bytes: 100, Warning: "--mem 100 means 100 bytes; write 100M for MiB or 100G for GiB"}},
		{"mem", "0", Each | Service, Value{}},
		{"patience", "+1.5h", all, Value{Patience: patience.Of(90 * time.Minute)}},
		{"patience", "0", all, Value{Patience: patience.Of(0)}},
		{"patience", "10", 0, Value{}},
		{"cpus", "0.5", all, Value{Number: 0.5}},
		{"cpus", "0", Each | Service, Value{}},
		{"cpus", "NaN", 0, Value{}},
		{"retry", "0", all, Value{}},
		{"retries", "-1", 0, Value{}},
		{"label", "a=b,c=", all, Value{Items: []string{"a=b", "c="}}},
		{"label", "", Service, Value{}},
		{"env", "A=b,c", all, Value{Items: []string{"A=b,c"}}},
		{"env", "=b", 0, Value{}},
		{"on", "", Run | Each, Value{}},
		{"limit", "true", all, Value{On: true}},
		{"limit", "4G", 0, Value{}},
	} {
		o := Find(c.name)
		c.want.Name, c.want.Text = o.Name, c.text
		for _, command := range commands {
			got, err := o.Parse(command, c.text)
			if o.Refusal(command) == nil && ((err == nil) != (c.accepted&command != 0) || err == nil && !reflect.DeepEqual(got, c.want)) {
				t.Errorf("command %d, --%s %q: %+v, %v", command, c.name, c.text, got, err)
			}
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"2d1h", "1:30:00", "0-00:600:00", "4G", "a=b,c", "1e400", "0"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for i := range Options {
			o := &Options[i]
			v, err := o.Parse(Submit, text)
			if err == nil && (o.kind == duration && v.Duration <= 0 || o.kind == size && int64(v.Bytes) <= 0 || o.kind == cpus && !(v.Number > 0) ||
				o.kind == list && strings.Join(v.Items, ",") != text) {
				t.Errorf("--%s %q: %+v", o.Name, text, v)
			}
		}
	})
}
