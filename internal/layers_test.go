// Package internal holds the parts of Unum. Its tests check rules that span the whole tree.
package internal

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// layers are the directories of internal/, from the bottom up.
var layers = []string{"base", "sys", "auth", "cluster", "store", "fs", "control", "sched", "member", "volume", "job", "service", "gateway", "site", "backup", "node", "lab", "cli"}

// pure are the packages of rules, which the daemon and the simulators share.
var pure = []string{"fs/lease", "fs/change", "fs/client/inodestate", "fs/journal", "fs/offline/repo", "fs/offline/gitmerge", "sched/consent", "sched/policy", "sched/queue", "sched/power", "cluster/clusterversion", "cluster/lineage", "cluster/queuestate", "cluster/voters", "cluster/vip/claim", "cluster/jobstate", "store/placement", "store/claims", "store/reliability", "service/rollout", "service/schedule/cron", "service/schedulestate", "auth/idmap", "gateway/messages/msglog"}

// TestLayers checks that no directory imports one above it, and that the rules do no I/O.
func TestLayers(t *testing.T) {
	const prefix = module + "internal/"
	layer := func(name string) int {
		top, _, _ := strings.Cut(name, "/")
		return slices.Index(layers, top)
	}
	out, err := exec.Command("go", "list", "-f", `{{.ImportPath}} {{join .Imports " "}}`, "./...").Output()
	if err != nil {
		t.Fatal(err)
	}
	unseen := slices.Clone(pure)
	for line := range strings.Lines(string(out)) {
		f := strings.Fields(line)
		name, ok := strings.CutPrefix(f[0], prefix)
		if !ok {
			continue
		}
		if layer(name) < 0 {
			t.Errorf("package %s is in no layer", name)
			continue
		}
		unseen = slices.DeleteFunc(unseen, func(p string) bool { return p == name })
		for _, imp := range f[1:] {
			if dep, ok := strings.CutPrefix(imp, prefix); ok && layer(dep) > layer(name) {
				t.Errorf("%s imports %s, which is above it", name, dep)
			}
			if slices.Contains(pure, name) && slices.Contains([]string{"net", "os", "math/rand", "math/rand/v2", "sync"}, imp) {
				t.Errorf("%s holds only rules and must not import %s", name, imp)
			}
		}
	}
	if len(unseen) > 0 {
		t.Errorf("these packages of rules do not exist: %v", unseen)
	}
}

// TestDiagram checks that the architecture page shows the layers in their order.
func TestDiagram(t *testing.T) {
	page, err := os.ReadFile("../docs/internals/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	var boxes []string
	for _, m := range regexp.MustCompile(`│ ([a-z]+) +│`).FindAllSubmatch(page, -1) {
		boxes = append(boxes, string(m[1]))
	}
	if slices.Reverse(boxes); !slices.Equal(boxes, layers) {
		t.Errorf("the diagram shows %v, want %v", boxes, layers)
	}
}

// TestPackagesAreListed checks that the architecture page names the packages of each layer in that layer's row.
func TestPackagesAreListed(t *testing.T) {
	page, err := os.ReadFile("../docs/internals/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, layer := range layers {
		row := regexp.MustCompile("(?m)^\\| `" + layer + "` \\|.*").Find(page)
		entries, err := os.ReadDir(layer)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			if e.IsDir() && e.Name() != "testdata" && !strings.Contains(string(row), "`"+e.Name()+"`") {
				t.Errorf("the row of %s lacks %s", layer, e.Name())
			}
		}
	}
}

// TestFrontEndIsLight keeps heavy dependencies out of the program that starts for every command (decision 0008).
func TestFrontEndIsLight(t *testing.T) {
	out, err := exec.Command("go", "list", "-tags=embedcore", "-deps", "github.com/unum-os/unum/cmd/unum").Output()
	if err != nil {
		t.Fatal(err)
	}
	deps := strings.Fields(string(out))
	if len(deps) < 50 {
		t.Fatalf("only %d packages seen", len(deps))
	}
	for _, d := range deps {
		for _, heavy := range []string{"google.golang.org/", "github.com/cockroachdb/", "go.etcd.io/", "github.com/spf13/", "github.com/prometheus/", "github.com/opencontainers/", "crypto/tls", "net/http"} {
			if strings.HasPrefix(d, heavy) {
				t.Errorf("cmd/unum comes to import %s", d)
			}
		}
	}
}
