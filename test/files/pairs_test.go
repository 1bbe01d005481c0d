package files

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// A pair names two features. A volume feature precedes an access. Of two accesses, the first runs the second.
type pair [2]string

// A site is a volume with some features.
type site struct {
	volume   string
	features []volumeFeature
}

func (s site) has(f volumeFeature) bool {
	return slices.ContainsFunc(s.features, func(g volumeFeature) bool { return g.name == f.name })
}

func (f volumeFeature) excludes(g volumeFeature) bool {
	return refusals[pair{f.name, g.name}]+refusals[pair{g.name, f.name}] != ""
}

// accesses returns those that are tried at the site: all if it has a single feature.
func (s site) accesses() []access {
	if len(s.features) > 1 {
		return []access{plainCopy}
	}
	return append([]access{plainCopy}, accesses...)
}

// planSites returns a site for each volume feature, and a few more that contain all their possible pairs.
func planSites() (sites []site) {
	for i, f := range volumeFeatures {
		sites = append(sites, site{"with-" + strings.Fields(f.name)[0], []volumeFeature{f}})
		for _, g := range volumeFeatures[:i] {
			if f.excludes(g) || slices.ContainsFunc(sites, func(s site) bool { return s.has(f) && s.has(g) }) {
				continue
			}
			s := site{fmt.Sprint("mixed", len(sites)), []volumeFeature{g, f}}
			for _, h := range volumeFeatures {
				if !s.has(h) && !slices.ContainsFunc(s.features, h.excludes) {
					s.features = append(s.features, h)
				}
			}
			sites = append(sites, s)
		}
	}
	return sites
}

// at runs a script in a site's root. The error holds its output.
func (l viewLab) at(s site, node, script string) error {
	prefix := fmt.Sprintf("v=%s guest=%s server=%s; cd /unum/shared/$v\n", s.volume, l.guest, l.server)
	if script = pairFunctions + prefix + script; node == l.laptop {
		script = harness.AsUID(1000, script)
	}
	if out, code := l.Sh(node, script); code != 0 {
		return fmt.Errorf("exit code %d on %s: %s", code, node, out)
	}
	return nil
}

func (l viewLab) nodeOf(a access) string {
	if a.onLaptop {
		return l.laptop
	}
	return "n1"
}

func copying(from, to string) string { return "export from=$PWD/" + from + " to=$PWD/" + to + "\n" }

// copy copies a file through an access. If that succeeds, another node must see the same content.
func (l viewLab) copy(s site, a access, from, to string) error {
	if err := l.at(s, l.nodeOf(a), copying(from, to)+a.copy); err != nil {
		return err
	}
	if err := l.at(s, "n2", "cmp "+from+" "+to); err != nil {
		l.T.Errorf("%s: %s has succeeded with a wrong result: %v", s.volume, a.name, err)
	}
	return nil
}

// expect compares a pair's outcome with the table of refusals.
func (l viewLab) expect(p pair, err error) {
	switch message, refused := refusals[p]; {
	case !refused && err != nil:
		l.T.Errorf("%s with %s: %v", p[0], p[1], err)
	case refused && (err == nil || !strings.Contains(err.Error(), message)):
		l.T.Errorf("%s with %s must be refused with %q: %v", p[0], p[1], message, err)
	}
}

// create makes a site.
func (l viewLab) create(s site) error {
	if err := l.at(site{}, "n1", fmt.Sprintf("UNUM volume create %s --at $PWD/%[1]s", s.volume)); err != nil {
		return err
	}
	script := newSource
	for _, a := range s.accesses() {
		script += "echo old >" + a.output() + "\n"
	}
	for _, f := range s.features {
		script += f.enable + "\n"
	}
	return l.at(s, "n1", script+"chown 1000 . out.*")
}

// inParallel calls f for all items, three at a time.
func inParallel[T any](items []T, f func(T)) {
	var wg sync.WaitGroup
	turns := make(chan struct{}, 3)
	for _, item := range items {
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			f(item)
		})
	}
	wg.Wait()
}

// tryPairs derives the pairs from the lists of features, so that none can be left out.
func (l viewLab) tryPairs() {
	testenv.CRIU(l.T, criu.Find)
	sites, plain := planSites(), site{volume: "plain"}
	inParallel(append(sites, plain), func(s site) {
		if err := l.create(s); err != nil {
			l.T.Errorf("%s: %v", s.volume, err)
		}
	})
	if l.T.Failed() {
		return
	}
	l.mountNFS()
	l.sub("exclusions", viewLab.tryExclusions)
	l.sub("accesses", func(l viewLab) { l.pairAccesses(plain) }) // meanwhile the data gets cold enough for erasure coding
	l.sub("volumes", func(l viewLab) {
		step := func(when string, f volumeFeature, run func(viewLab, []site)) {
			if run != nil {
				l.sub(f.name+when, func(l viewLab) {
					run(l, slices.DeleteFunc(slices.Clone(sites), func(s site) bool { return !s.has(f) }))
				})
			}
		}
		for _, f := range volumeFeatures {
			step(" before", f, f.before)
		}
		inParallel(sites, l.overwrite)
		for _, f := range slices.Backward(volumeFeatures) {
			step(" after", f, f.after)
		}
	})
}

// tryExclusions enables the volume features that exclude each other, in both orders.
func (l viewLab) tryExclusions() {
	for i, f := range volumeFeatures {
		for j, g := range volumeFeatures {
			if f.excludes(g) {
				l.expect(pair{volumeFeatures[min(i, j)].name, volumeFeatures[max(i, j)].name},
					l.create(site{fmt.Sprintf("refused%d-%d", i, j), []volumeFeature{f, g}}))
			}
		}
	}
}

// overwrite pairs a site's features with its accesses.
func (l viewLab) overwrite(s site) {
	for _, a := range s.accesses() {
		copied := l.copy(s, a, "source", a.output())
		for _, f := range s.features {
			err := copied
			if err == nil && f.probe != nil {
				err = f.probe(l, s, a)
			}
			l.expect(pair{f.name, a.name}, err)
		}
	}
}

// pairAccesses has each access read what each other has written, and run it if both run programs.
func (l viewLab) pairAccesses(s site) {
	inParallel(accesses, func(a access) {
		l.expect(pair{s.volume, a.name}, l.copy(s, a, "source", a.output()))
		for _, b := range accesses {
			if a == b {
				continue
			}
			to := a.output() + "." + b.output()
			l.expect(pair{"a file from " + a.name, b.name}, l.copy(s, b, a.output(), to))
			if a.run != "" && b.run != "" && !b.onLaptop {
				outer := a
				outer.copy = "export inner='" + strings.ReplaceAll(pairFunctions+b.copy, "'", `'\''`) + "'\n" + a.run
				l.expect(pair{a.name, b.name}, l.copy(s, outer, "source", to+".nested"))
			}
		}
	})
}

// TestPairsAreComplete compares the features with the volume settings, the protocols of shares, and the manual.
func TestPairsAreComplete(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	var names []string
	for _, f := range volumeFeatures {
		names = append(names, f.name)
	}
	for _, a := range accesses {
		names = append(names, a.name)
	}
	inHelp := func(pattern string, command ...string) [][]string {
		help, err := exec.Command(harness.BuiltBinary(t), append(command, "--help")...).Output()
		found := regexp.MustCompile(pattern).FindAllStringSubmatch(string(help), -1)
		if err != nil || len(found) < 3 {
			t.Fatalf("the help of %s has %q: %v", command, found, err)
		}
		return found
	}
	for _, m := range inHelp(`(?m)^ {6}--(\S+)`, "volume", "set") {
		if feature, known := featureOfFlag[m[1]]; !known || feature != "" && !slices.Contains(names, feature) {
			t.Errorf("volume set --%s belongs to no feature", m[1])
		}
	}
	for _, m := range inHelp(`--(\S+) +serve it (?:over|as)`, "share", "add") {
		if !slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, m[1]) }) {
			t.Errorf("share add --%s is not among the accesses", m[1])
		}
	}

	page, err := os.ReadFile("../../docs/reference/combinations.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if !strings.Contains(string(page), "["+name+"]") {
			t.Errorf("the manual does not list %s", name)
		}
	}
	listed := map[pair]bool{}
	for _, m := range regexp.MustCompile(`(?m)^\|(.+?)\|(.+?)\|`).FindAllStringSubmatch(string(page), -1)[2:] { // without the header
		for second := range strings.SplitSeq(m[2], ", ") {
			p := pair{m[1], second}
			if listed[p] = true; refusals[p] == "" {
				t.Errorf("the manual says that %q is refused", p)
			}
		}
	}
	for p := range refusals {
		if !listed[p] || !slices.Contains(names, p[0]) || !slices.Contains(names, p[1]) {
			t.Errorf("the refusal %q is not in the manual, or names no features", p)
		}
	}
}
