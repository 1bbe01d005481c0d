package slurmopt

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/job/jobopt"
)

var testOptions = []Option{
	{"mem", 0, Required}, {"mem-per-cpu", 0, Required}, {"output", 'o', Required},
	{"hold", 'H', None}, {"wait", 'W', None}, {"nice", 'k', Optional},
}

func TestScan(t *testing.T) {
	for args, want := range map[string]string{
		"--mem=1 --mem 2 --mem-p 3 --out=a=b": "[{mem 1} {mem 2} {mem-per-cpu 3} {output a=b}] [] <nil>",
		"-HWox -o y -Ho -W":                   "[{hold } {wait } {output x} {output y} {hold } {output -W}] [] <nil>",
		"--nice=5 -k7 --nice 5 -H":            "[{nice 5} {nice 7} {nice }] [5 -H] <nil>",
		"--output= -- -H":                     "[{output }] [-H] <nil>",
		"- -H":                                "[] [- -H] <nil>",
		"--me=1":                              "[] [] option --me is ambiguous: it could be --mem, --mem-per-cpu",
		"--hold=1 -é --=x -W -o": "[{wait }] [] option --hold takes no value\nunrecognized option \"-é\"\n" +
			"unrecognized option \"--\"\noption -o needs a value",
	} {
		found, rest, err := Scan(testOptions, strings.Fields(args))
		if got := fmt.Sprint(found, " ", rest, " ", err); got != want {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
	found, operands, err := ScanAll(testOptions, strings.Fields("1 -H 2 -- -W"))
	if got := fmt.Sprint(found, operands, err); got != "[{hold }] [1 2 -W] <nil>" {
		t.Errorf("ScanAll: got %s", got)
	}
}

// check compares parse's results, as text, with a table in which "" stands for an error.
func check[T any](t *testing.T, parse func(string) (T, error), table map[string]string) {
	t.Helper()
	for text, want := range table {
		v, err := parse(text)
		if got := fmt.Sprint(v); (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%q: got %s, %v; want %q", text, got, err, want)
		}
	}
}

func TestParseDuration(t *testing.T) {
	check(t, ParseDuration, map[string]string{
		"12": "12m0s", "10:30": "10m30s", "8:0:0": "8h0m0s", "3-0": "72h0m0s", "1-12:01": "36h1m0s", "0-00:600:00": "10h0m0s",
		"0": "0s", "UNLIMITED": "0s", "-1": "0s",
		"": "", "-5": "", "1h": "", "1:2:3:4": "", "1-2-3": "", "1:": "", "1:2-3": "", "+1": "", "99999999999999999": "",
	})
}

func TestParseMemory(t *testing.T) {
	check(t, ParseMemory, map[string]string{
		"1": "1048576", "1k": "1024", "1Gb": "1073741824", "1.5GiB": "1610612736", "0": "0",
		"": "", "-1": "", "1B": "", "1,5G": "", "1e3": "", "G": "", "99999999999T": "",
	})
}

var testNow = time.Date(2030, 6, 15, 14, 0, 0, 0, time.FixedZone("", 2*3600))

func TestParseTime(t *testing.T) {
	in := func(past bool) func(string) (string, error) {
		return func(text string) (string, error) {
			at, err := ParseTime(text, testNow, past)
			return at.In(testNow.Location()).Format("06-01-02 15:04:05"), err
		}
	}
	check(t, in(false), map[string]string{
		"now": "30-06-15 14:00:00", "now+5": "30-06-15 14:00:05", "NOW+1hour": "30-06-15 15:00:00", "now-2days": "30-06-13 14:00:00",
		"16:00": "30-06-15 16:00:00", "9:00": "30-06-16 09:00:00", "4:30 PM": "30-06-15 16:30:00", "midnight": "30-06-16 00:00:00",
		"teatime": "30-06-15 16:00:00", "tomorrow": "30-06-16 00:00:00", "tomorrow 9:00": "30-06-16 09:00:00", "today 9:00": "30-06-15 09:00:00",
		"2031-01-20": "31-01-20 00:00:00", "2031-01-20T12:34:56": "31-01-20 12:34:56", "01/20": "31-01-20 00:00:00",
		"0720": "30-07-20 00:00:00", "07/20/32-10:00": "32-07-20 10:00:00",
		"": "", "25:00": "", "2031-02-30": "", "02/29": "", "now+": "", "now5": "", "now+1month": "", "now+9999999weeks": "", "tomorrow 9": "",
	})
	check(t, in(true), map[string]string{"9:00": "30-06-15 09:00:00", "midnight": "30-06-15 00:00:00", "01/20": "30-01-20 00:00:00"})
}

func TestParseHosts(t *testing.T) {
	check(t, ParseHosts, map[string]string{
		"b,a c": "[b a c]", "n[08-10,3],x": "[n08 n09 n10 n3 x]", "r[1-2]-[1-2]z": "[r1-1z r1-2z r2-1z r2-2z]",
		"": "", "n[": "", "n]": "", "n[]": "", "n[2-1]": "", "n[[1]]": "", "n[0-4000000000]": "",
	})
}

func FuzzScan(f *testing.F) {
	f.Add("-HWox --mem 1 --nice -- x")
	f.Fuzz(func(t *testing.T, line string) {
		args := strings.Split(line, " ")
		if _, rest, _ := Scan(testOptions, args); !slices.Equal(rest, args[len(args)-len(rest):]) {
			t.Errorf("%q is not the end of %q", rest, args)
		}
	})
}

func FuzzValues(f *testing.F) {
	for _, seed := range []string{"1-2:3:4", "1.5G", "now+1hour", "2031-01-20T12:34", "n[1-3,5],x"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if d, _ := ParseDuration(text); d < 0 || d > jobopt.MaxDuration {
			t.Errorf("duration %v", d)
		}
		if n, _ := ParseMemory(text); n < 0 {
			t.Errorf("memory %d", n)
		}
		if at, err := ParseTime(text, testNow, false); err == nil && at.Location() != testNow.Location() {
			t.Errorf("time %v", at)
		}
		if hosts, err := ParseHosts(text); err == nil && (len(hosts) > maxHosts || strings.ContainsAny(strings.Join(hosts, ""), "[],")) {
			t.Errorf("hosts %q", hosts)
		}
	})
}
