package behave

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A difference is a way in which a view of the file system is known to depart from a behaviour. The files in
// test/testdata/views list them in paragraphs, each of which begins with a comment that gives the reason:
//
//	differs BEHAVIOUR: REGEXP   the checks with such a message fail, and all others hold
//	ends BEHAVIOUR: REGEXP      such a check fails, and the rest of the behaviour depends on it
//	omits BEHAVIOUR             it cannot be tried, or its result varies
type difference struct {
	Verb, Behaviour, Pattern string
	why                      string
}

// differencesVariable passes a view's differences to the worker, as JSON.
const differencesVariable = "UNUM_BEHAVE_DIFFERENCES"

var differenceLine = regexp.MustCompile(`^(?:(differs|ends) ([^:]+): (.+)|(omits) ([^:]+))$`)

func readDifferences(t *testing.T, lists ...string) (all []difference) {
	t.Helper()
	for _, list := range lists {
		text, err := os.ReadFile("../testdata/views/" + list + ".txt")
		if err != nil {
			t.Fatal(err)
		}
		why := ""
		for line := range strings.SplitSeq(string(text), "\n") {
			m := differenceLine.FindStringSubmatch(line)
			switch {
			case line == "":
				why = ""
			case line[0] == '#':
				why += line[1:]
			case m == nil || why == "" || !slices.ContainsFunc(All, func(b Behaviour) bool { return b.Name == m[2]+m[5] }):
				t.Fatalf("%s.txt: %q is malformed, has no reason or names no behaviour", list, line)
			default:
				all = append(all, difference{m[1] + m[4], m[2] + m[5], m[3], why})
			}
		}
	}
	return all
}

func (d difference) explains(verb, behaviour, message string) bool {
	return d.Verb == verb && d.Behaviour == behaviour && regexp.MustCompile("(?s)"+d.Pattern).MatchString(message)
}

// tryExpecting is try for a behaviour that continues after the checks that are known to differ.
func tryExpecting(known []difference, name, dir string, f func(*Place)) Verdict {
	v := Verdict{Name: name}
	v.Wrong = Try(dir, func(p *Place) {
		p.expected = func(message string) bool {
			is := slices.ContainsFunc(known, func(d difference) bool { return d.explains("differs", name, message) })
			if is && !slices.Contains(v.Differs, message) {
				v.Differs = append(v.Differs, message)
			}
			return is
		}
		f(p)
	})
	return v
}

// A tally compares verdicts with the known differences.
type tally struct {
	t     *testing.T
	known []difference
	seen  map[difference]bool
}

func (y tally) explains(verb, behaviour, message string) (found bool) {
	for _, d := range y.known {
		if d.explains(verb, behaviour, message) {
			y.seen[d], found = true, true
		}
	}
	return found
}

// judge reports unexpected failures, and returns the behaviours that have run to their end.
func (y tally) judge(step string, tried []string, verdicts []Verdict) (complete []string) {
	if len(verdicts) != len(tried) {
		y.t.Fatalf("%s: %d of %d behaviours were tried", step, len(verdicts), len(tried))
	}
	for _, v := range verdicts {
		if v.Took > behaveLimit/20 {
			y.t.Logf("%s: %s took %.1fs", step, v.Name, v.Took.Seconds())
		}
		for _, message := range v.Differs {
			y.explains("differs", v.Name, message)
			y.t.Logf("%s, as expected: %s: %.1000s", step, v.Name, message)
		}
		if v.Wrong == "" {
			complete = append(complete, v.Name)
		} else if !y.explains("ends", v.Name, v.Wrong) {
			y.t.Errorf("%s: %s: %s", step, v.Name, v.Wrong)
		}
	}
	return complete
}

// reportAbsent fails for the differences that have not occurred.
func (y tally) reportAbsent() {
	for _, d := range y.known {
		if !y.seen[d] && Selected(d.Behaviour) {
			y.t.Errorf("%s: no check has failed with %q, although:%s", d.Behaviour, d.Pattern, d.why)
		}
	}
}

// Selected reports whether UNUM_BEHAVE includes a behaviour.
func Selected(name string) bool {
	only := os.Getenv("UNUM_BEHAVE")
	return only == "" || slices.Contains(strings.Split(only, ","), name)
}
