package cli

import (
	"regexp"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/cli/jobflags"
	"github.com/unum-os/unum/internal/member/config"
)

// TestFlagsAgreeOnUnits checks that all size flags read the same spellings as the same values, and
// all duration flags too. The front end's flags have a test in its package.
func TestFlagsAgreeOnUnits(t *testing.T) {
	spellings := map[string]map[string]string{ // by type: the value as printed; "" if refused
		"SIZE": {"4096": "4KiB", "1.5G": "1536MiB", "4GB": "4GiB", "4Gi": "4GiB", "512m": "512MiB", "2 KiB": "2KiB", "4X": "", "-1G": "", "G": ""},
		"TIME": {"90s": "1m30s", "+1.5h": "1h30m0s", "0": "0", "-1s": "", "10": "", "1d": "", "s": ""},
	}
	suspect := regexp.MustCompile(`(?i)\b(size|memory|how long|timeout|[KMG]iB)\b`)
	others := map[string]bool{"method": true, "resources": true} // they mention such words, but take none or a list
	const likeFind = "unum find --size"                          // a comparison, with the units and the rounding of find(1)
	seen := map[string]int{}
	walk(rootCommand(), func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			name, kind := c.CommandPath()+" --"+f.Name, f.Value.Type()
			if seen[kind]++; spellings[kind] == nil && kind != "bool" && !others[f.Name] && name != likeFind && (kind == "duration" || suspect.MatchString(f.Name+" "+f.Usage)) {
				t.Errorf("%s has the type %s; a size or duration must use package units", name, kind)
			}
			if jobflags.Owns(f) { // see TestUnitsAgree and TestParse in package jobopt
				return
			}
			for text, want := range spellings[kind] {
				err := f.Value.Set(text)
				_, setting := f.Value.(*config.Flag) // which prints nothing
				if (err != nil) != (want == "") || err == nil && !setting && f.Value.String() != want {
					t.Errorf("%s %q: %v, %v; want %q", name, text, f.Value, err, want)
				}
			}
		})
	})
	if seen["SIZE"] < 5 || seen["TIME"] < 8 {
		t.Errorf("only %d size flags and %d duration flags were found", seen["SIZE"], seen["TIME"])
	}
}
