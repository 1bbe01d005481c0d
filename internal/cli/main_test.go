package cli

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unum-os/unum/internal/job/each"
	"github.com/unum-os/unum/internal/job/jobopt"
)

// walk calls f for every command that people can type.
func walk(c *cobra.Command, f func(*cobra.Command)) {
	f(c)
	for _, sub := range c.Commands() {
		if sub.Name() != "help" { // cobra's own
			walk(sub, f)
		}
	}
}

// path is what is typed after unum.
func path(c *cobra.Command) []string { return strings.Fields(c.CommandPath())[1:] }

// TestEveryCommandExplainsItself: each has a line, an example of its own, and --help,
// which ends well. So does -h, but for df and du.
func TestEveryCommandExplainsItself(t *testing.T) {
	n := 0
	root := rootCommand()
	root.InitDefaultCompletionCmd()
	walk(root, func(c *cobra.Command) {
		name := c.CommandPath()
		n++
		if c.Short == "" || strings.HasSuffix(c.Short, ".") {
			t.Errorf("%s: short text %q", name, c.Short)
		}
		foreign := strings.Contains(name, " completion") // cobra's own, with examples in its text
		if !foreign && (c.Example == "" || !strings.Contains(c.Example, strings.Split(name, " ")[len(strings.Split(name, " "))-1])) {
			t.Errorf("%s: no example that shows it: %q", name, c.Example)
		}
		for line := range strings.Lines(c.Example) {
			if !strings.HasPrefix(line, "  ") && strings.TrimSpace(line) != "" {
				t.Errorf("%s: the example %q is not indented", name, line)
			}
		}
		if c.DisableFlagParsing {
			return // the front end's; test asks the binary
		}
		for _, flag := range []string{"--help", "-h"} {
			if flag == "-h" && (name == "unum df" || name == "unum du") {
				continue
			}
			r := rootCommand()
			var out bytes.Buffer
			r.SetOut(&out)
			r.SetErr(&out)
			r.SetArgs(append(path(c), flag))
			if err := r.ExecuteContext(context.Background()); err != nil || !strings.Contains(out.String(), "Usage:") {
				t.Errorf("%s %s: %v, %.100q", name, flag, err, out.String())
			}
		}
	})
	if n < 25 {
		t.Errorf("only %d commands were seen", n)
	}
}

// refused types a line that must end with code 125, and returns what is said.
func refused(t *testing.T, line string) string {
	t.Helper()
	r := rootCommand()
	r.SetOut(io.Discard)
	r.SetArgs(strings.Fields(line))
	err := r.ExecuteContext(context.Background())
	said := filepath.Join(t.TempDir(), "said")
	f, ferr := os.Create(said)
	if ferr != nil {
		t.Fatal(ferr)
	}
	stderr := os.Stderr
	os.Stderr = f
	n := code(context.Background(), err)
	os.Stderr = stderr
	b, ferr := os.ReadFile(said)
	if ferr = errors.Join(ferr, f.Close()); ferr != nil {
		t.Fatal(ferr)
	}
	if n != 125 {
		t.Errorf("unum %s: code %d", line, n)
	}
	return string(b)
}

// TestUnknown: what is no verb is refused, wherever there are verbs, with those
// that are like it.
func TestUnknown(t *testing.T) {
	for line, want := range map[string]string{
		"statsu": "unum: unknown subcommand \"statsu\": did you mean status?\ntry: unum --help\n", "vers --json": "did you mean version?",
		"volume ls --json": "unum: volume: unknown subcommand \"ls\": did you mean list?\ntry: unum volume --help\n",
		"snapshot src":     "unum: unknown subcommand \"snapshot\": did you mean unum volume snapshot?\ntry: unum volume snapshot --help\n",
		"quota":            "did you mean unum volume quota?\ntry: unum volume quota --help\n",
		"compose down":     "did you mean unum app remove?",
		"volume backup":    "did you mean unum volume send?", "lab backup": "unknown subcommand \"backup\"\n",
		"help nosuch": "unum: unknown subcommand \"nosuch\"\ntry: unum --help\n", "help lab nosuch": "unum: lab: unknown subcommand \"nosuch\"\n",
	} {
		if got := refused(t, line); !strings.Contains(got, want) {
			t.Errorf("unum %s: %q, want %q", line, got, want)
		}
	}
	walk(rootCommand(), func(c *cobra.Command) {
		if c.CommandPath() == "unum keep" { // any other word is a path
			return
		}
		if line := strings.Join(append(path(c), "nosuch"), " "); c.HasSubCommands() && !strings.Contains(refused(t, line), "unknown subcommand \"nosuch\"") {
			t.Errorf("unum %s: not said", line)
		}
	})
}

// TestArguments: who types too few or too many is told what is wanted.
func TestArguments(t *testing.T) {
	for line, want := range map[string]string{
		"volume create":               "unum: volume create: want NAME, as in unum volume create src\ntry: unum volume create --help\n",
		"volume create a b":           "want NAME, as in",
		"volume set a --compress off": "--compress=false",
		"whoami extra":                "unum: whoami: want no argument, got \"extra\"\ntry: unum whoami --help\n",
		"lab cut":                     "unum: lab cut: want NODES [NODES], as in unum lab cut n1 n2,n3\ntry: unum lab cut --help\n",
	} {
		if got := refused(t, line); !strings.Contains(got, want) {
			t.Errorf("unum %s: %q, want %q", line, got, want)
		}
	}
}

// TestFlags: who sets a flag wrong is told what it takes.
func TestFlags(t *testing.T) {
	for line, want := range map[string]string{
		"token --uses -1":                    "unum: token: --uses \"-1\": want a whole number from 0 to 4294967295\ntry: unum token --help\n",
		"volume create a --at /nosuch/dir/a": "unum: create volume a: /nosuch: no such file or directory\n",
		"volume create a --copies 2":         "--copies is a flag of unum volume set: create the volume first, then set it\ntry: unum volume set --help\n",
		"volume create a --nosuch":           "unknown flag: --nosuch\ntry: unum volume create --help\n",
		"each --image x":                     "unum: each: --image does not apply here: its commands share one job on each node",
		"each -e A=b":                        "--env does not apply here",
		"each --time 10":                     "unum: each: --timeout \"10\" has no unit",
		"service create web --on n1":         "select nodes with --label",
		"schedule add @daily --after 5":      "the schedule decides when its jobs start",
		"submit --limit true":                "the queue always enforces",
		"submit --nosuch true":               "unknown flag: --nosuch",
		"ps --cpus 1":                        "unknown flag: --cpus",
		"up --wait 10":                       "has no unit",
		"token --expires -1s":                "must not be negative",
		"user invite --expires -1s ana":      "must not be negative",
		"lab delay --nosuch":                 "unum: lab delay: unknown flag: --nosuch\ntry: unum lab delay --help\n",
	} {
		if got := refused(t, line); !strings.Contains(got, want) {
			t.Errorf("unum %s: %q, want %q", line, got, want)
		}
	}
	walk(rootCommand(), func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if kind := f.Value.Type(); regexp.MustCompile(`^(u?int|float)\d*$`).MatchString(kind) && wanted[kind] == "" {
				t.Errorf("%s --%s takes a %s, for which no message says what is wanted", c.CommandPath(), f.Name, kind)
			}
		})
	})
}

func TestSecondValueOfAFlagIsRefused(t *testing.T) {
	for _, flag := range []string{"path", "volume", "backup", "to", "as"} {
		want := "--" + flag + ` takes only one value, but got "a" and "b"`
		if got := refused(t, "backup restore /nosuch --"+flag+" a --"+flag+"=b"); !strings.Contains(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
	walk(rootCommand(), func(c *cobra.Command) {
		flags := c.LocalFlags()
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "string" || f.Changed {
				return
			}
			if first, same, other := flags.Set(f.Name, "a"), flags.Set(f.Name, "a"), flags.Set(f.Name, "b"); first != nil || same != nil || other == nil {
				t.Errorf("%s --%s: %v; the same value again: %v; another: %v", c.CommandPath(), f.Name, first, same, other)
			}
		})
	})
}

func TestEveryOptionOfEachIsHandled(t *testing.T) {
	for _, o := range jobopt.Options {
		if o.Refusal(jobopt.Each) == nil && setEachOption(new(each.Config), jobopt.Value{Name: o.Name}) != nil {
			t.Errorf("--%s is not handled", o.Name)
		}
	}
}

// TestManual: every command has a page, with its flags, and the same bytes when
// it is written again.
func TestManual(t *testing.T) {
	t.Setenv("SOURCE_DATE_EPOCH", "1700000000")
	var dirs [2]string
	for i := range dirs {
		dirs[i] = t.TempDir()
		r := rootCommand()
		r.SetArgs([]string{"man", dirs[i]})
		if err := r.ExecuteContext(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	root := rootCommand()
	walk(root, func(c *cobra.Command) {
		if c.Hidden {
			return
		}
		name := strings.ReplaceAll(c.CommandPath(), " ", "-") + ".1"
		a, err := os.ReadFile(filepath.Join(dirs[0], name))
		if err != nil {
			t.Error(err)
			return
		}
		b, err := os.ReadFile(filepath.Join(dirs[1], name))
		if err != nil || !bytes.Equal(a, b) {
			t.Errorf("%s: two pages differ, %v", name, err)
		}
		if !bytes.Contains(a, []byte("Nov 2023")) {
			t.Errorf("%s does not bear the date of the source", name)
		}
	})
	b, err := os.ReadFile(filepath.Join(dirs[0], "unum-up.1"))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"--detach", "--labels", "(default 127.0.0.1:7401)"} {
		if !strings.Contains(strings.ReplaceAll(string(b), `\-`, "-"), want) {
			t.Errorf("unum-up.1 does not say %q", want)
		}
	}
}

// TestCompletion: the shells are told of the commands and of flags.
func TestCompletion(t *testing.T) {
	for typed, want := range map[string][]string{"": {"up", "down", "config", "run", "lab"}, "up --lo": {"--log-level", "--log-format", "--log-file"}, "lab ": {"up", "kill"}} {
		r := rootCommand()
		var out bytes.Buffer
		r.SetOut(&out)
		r.SetErr(io.Discard)
		args := append([]string{cobra.ShellCompNoDescRequestCmd}, strings.Split(typed, " ")...)
		r.SetArgs(args)
		if err := r.ExecuteContext(context.Background()); err != nil {
			t.Fatal(err)
		}
		for _, w := range want {
			if !strings.Contains("\n"+out.String(), "\n"+w+"\n") {
				t.Errorf("%q does not offer %s: %q", typed, w, out.String())
			}
		}
	}
}
