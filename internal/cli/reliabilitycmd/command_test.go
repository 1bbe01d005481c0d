package reliabilitycmd

import (
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/reliability"
)

// sixNodes describes six nodes in six racks, with three copies of 4 TiB.
func sixNodes() *api.ReliabilityFacts {
	f := &api.ReliabilityFacts{Detection: durationpb.New(2 * time.Minute), ScrubPeriod: durationpb.New(168 * time.Hour), ScrubSpeed: 4 << 20,
		Volumes: []*api.ReliabilityVolume{{Name: "archive", Parts: []*api.ReliabilityVolume_Part{{Data: 1, Width: 3, Bytes: 4 << 40}},
			Groups: []*api.ReliabilityVolume_Group{{Voters: []uint64{1, 2, 3, 4, 5}}}}}}
	table := placement.Table{Copies: 3}
	for id := uint64(1); id <= 6; id++ {
		f.Nodes = append(f.Nodes, &api.ReliabilityNode{Id: id, Domain: fmt.Sprint("rack", id), Stores: true, Disks: 1, FreeBytes: 4 << 40})
		table.Nodes = append(table.Nodes, placement.Node{ID: ids.Node(id), Weight: 1 << 20})
	}
	f.Placement = catalog.EncodeTable(table)
	return f
}

func output(f *api.ReliabilityFacts, o options) string {
	var b strings.Builder
	o.rates = reliability.DefaultRates()
	r, err := newReport(f, o)
	if err == nil {
		err = r.print(&b)
	}
	if err != nil {
		return err.Error()
	}
	return b.String()
}

func TestDocumentedExample(t *testing.T) {
	page, err := os.ReadFile("../../../docs/operations/reliability.md")
	if got := output(sixNodes(), options{whatIf: layouts{{Data: 4, Width: 6}, reliability.Copies(2)}}); !strings.Contains(string(page), got) {
		t.Errorf("the page (%v) does not show:\n%s", err, got)
	}
}

func TestReport(t *testing.T) {
	type facts = api.ReliabilityFacts
	for want, change := range map[string]func(*facts, *options){
		"20 MiB/s (measured)":   func(f *facts, _ *options) { f.Nodes[1].RepairSpeed, f.Nodes[2].RepairSpeed = 20<<20, 90<<20 },
		"30 MiB/s (given)":      func(f *facts, o *options) { f.Nodes[1].RepairSpeed, o.speed = 20<<20, 30<<20 },
		"once repaired":         func(f *facts, _ *options) { f.Nodes[1].Behind = true },
		"happening now":         func(f *facts, _ *options) { f.Nodes[0].Down, f.Nodes[1].Down, f.Nodes[2].Down = true, true, true },
		"data loss    unknown":  func(f *facts, _ *options) { f.Placement = []byte("{}") },
		"2 disks or nodes\n":    func(f *facts, _ *options) { f.Nodes[1].Domain = "" },
		"No quorum answers":     func(f *facts, _ *options) { f.Stale = true },
		"may not fit":           func(f *facts, o *options) { f.Nodes[1].FreeBytes, o.whatIf = 0, layouts{reliability.Copies(4)} },
		"no such volume":        func(_ *facts, o *options) { o.volumes = []string{""} },
		"needs 7 storage nodes": func(_ *facts, o *options) { o.whatIf = layouts{{Data: 5, Width: 7}} },
	} {
		f, o := sixNodes(), options{}
		before := output(f, o)
		if change(f, &o); !strings.Contains(output(f, o), want) || strings.Contains(before, want) {
			t.Errorf("want %q only after the change:\n%s", want, output(f, o))
		}
	}
}

func TestChance(t *testing.T) {
	for p, want := range map[float64]string{
		0: "under 1 in a billion", 1.01e-9: "2 in a billion", 9.1e-7: "1 in a million", 3e-4: "300 in a million",
		0.0061: "0.7%", 0.21: "30%", 0.91: "over 90%", math.NaN(): "over 90%",
	} {
		if got := (outcome{State: reliability.Estimated, Probability: roundUp(p)}).chance(); got != want {
			t.Errorf("%v: %q, want %q", p, got, want)
		}
	}
}

// flagCases lists flag, text, and the value or else "!" and a part of the error.
var flagCases = [][3]string{
	{"disk-loss", "3%", "3%"}, {"disk-loss", " 3 % ", "3%"}, {"disk-loss", "0.07", "7%"}, {"disk-loss", "0", "0%"},
	{"disk-loss", "2", "!write 2%, or 200% for 2 a year"}, {"disk-loss", "1,5%", "!point"}, {"disk-loss", "-1%", "!0 to 1000"},
	{"disk-loss", "NaN", "!such as"}, {"disk-loss", "inf%", "!0 to 1000"}, {"disk-loss", "", "!such as"}, {"disk-loss", "2%%", "!such as"},
	{"node-outages", "12", "12"}, {"node-outages", "50%", "0.5"},
	{"repair-speed", "1 MiB/s", "1048576"}, {"repair-speed", "50", "!50MiB/s"}, {"repair-speed", "100Mb/s", "!bytes"},
	{"what-if", "4+2", "4+2"}, {"what-if", "2", "2 copies"}, {"what-if", "1 copy", "1 copy"},
	{"what-if", "0", "!1 to 5"}, {"what-if", "raid5", "!K+M"}, {"what-if", "0+1", "!"}, {"what-if", "300+2", "!"}, {"what-if", "0+0", "!"},
}

func TestFlags(t *testing.T) {
	for _, c := range flagCases {
		v := Command().Flag(c[0]).Value
		err := v.Set(c[1])
		if cause, bad := strings.CutPrefix(c[2], "!"); bad != (err != nil) || bad && !strings.Contains(err.Error(), cause) || !bad && v.String() != c[2] {
			t.Errorf("%q: %v, %v", c, v, err)
		}
	}
}

// A flag reads what it prints.
func FuzzFlags(f *testing.F) {
	for _, c := range flagCases {
		f.Add(c[1])
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, name := range []string{"disk-loss", "node-outages", "repair-speed", "what-if"} {
			if v := Command().Flag(name).Value; v.Set(text) == nil && v.Set(v.String()) != nil {
				t.Errorf("--%s %q prints as %q, which is refused", name, text, v)
			}
		}
	})
}
