package tutorials

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestTutorialsNameRealCommands checks the subcommands and flags in all code of the pages, including what no lab runs.
// It looks them up in the command line's reference, which is generated from the program.
func TestTutorialsNameRealCommands(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	t.Parallel()
	reference, err := os.ReadFile("../../docs/reference/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	help := map[string]string{}
	for _, section := range strings.Split(string(reference), "\n### ")[1:] {
		name, text, _ := strings.Cut(section, "\n")
		help[name] = text
	}
	files, err := os.ReadDir(pagesDir)
	if err != nil {
		t.Fatal(err)
	}
	inlineCode := regexp.MustCompile("`([^`]+)`")
	for _, file := range files {
		if !slices.Contains([]string{homeServer, batchCluster, buildFarm, laptop}, file.Name()) {
			t.Errorf("no test follows %s", file.Name())
		}
		text, steps := readPage(t, file.Name())
		var code []string
		skipped := 0
		for _, s := range steps {
			if code = append(code, s.command); s.skip {
				skipped++
			}
		}
		if skipped*4 >= len(steps) {
			t.Errorf("%s skips %d of its %d commands, want less than a quarter", file.Name(), skipped, len(steps))
		}
		for _, m := range inlineCode.FindAllStringSubmatch(text, -1) {
			code = append(code, m[1])
		}
		for _, unknown := range unknownWords(help, strings.Join(code, "\n")) {
			t.Errorf("%s: there is no %s", file.Name(), unknown)
		}
	}
	const wrong = "sudo unum volume craete x; unum run --on n1 -- ls -Z | unum stauts\nunum up --detac"
	if got, want := unknownWords(help, wrong), []string{"unum volume craete", "unum stauts", "unum up --detac"}; !slices.Equal(got, want) {
		t.Errorf("the check finds %q, want %q", got, want)
	}
}

// invocation matches a call of unum, up to the end of the shell's command.
var invocation = regexp.MustCompile(`(?m)(?:^|sudo |[|;&] |["(])unum ([^|;&"()#\n]+)`)

// unknownWords returns the subcommands and flags of unum in some shell code that have no help.
func unknownWords(help map[string]string, code string) (unknown []string) {
	for _, m := range invocation.FindAllStringSubmatch(code, -1) {
		own, _, _ := strings.Cut(m[1], " -- ")
		name, args := "unum", strings.Fields(own)
		for len(args) > 0 && help[name+" "+args[0]] != "" {
			name, args = name+" "+args[0], args[1:]
		}
		takesOnlySubcommands := name == "unum" || regexp.MustCompile(`(?m)^Usage: `+name+`( \[flags\])?$`).MatchString(help[name])
		if len(args) > 0 && args[0][0] != '-' && takesOnlySubcommands {
			unknown = append(unknown, name+" "+args[0])
			continue
		}
		for _, arg := range args {
			flag, _, _ := strings.Cut(arg, "=")
			if len(flag) > 1 && flag[0] == '-' && !regexp.MustCompile(`(?m)^ +(-\w, )?`+regexp.QuoteMeta(flag)+`[ ,]`).MatchString(help[name]) {
				unknown = append(unknown, name+" "+flag)
			}
		}
	}
	return unknown
}

func TestOutputMustMatchThePage(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Cluster)
	t.Parallel()
	const page = "<!-- varies: 0:01 -->\n<!-- copy: n2 -->\n\n    ana@alpha$ squeue\n    1 R  0:01 n2\n    ...\n    n22 (end)\n\n" +
		"Later:\n\n    ana@alpha$ sinfo n2 n22\n    n2 0:01\n"
	steps, err := parsePage("page", page)
	if err != nil || len(steps) != 2 {
		t.Fatalf("%d steps: %v", len(steps), err)
	}
	values := copied{}
	for _, c := range []struct {
		step    int
		printed string
		want    bool
	}{
		{0, "2 R 0:01 n2\nn22 (end)\n", false},
		{0, "1 R 0:01 n2\nn32 (end)\n", false},
		{0, "1 R 0:01 n2\nn22 (end)\nmore\n", false},
		{0, "first\n1 R 0:01 n2\nn22 (end)\n", false},
		{0, "  1 R 10:00 n3\nany\n\nlines\nn22 (end)\n", true},
		{1, "n2 0:01\n", false},
		{1, "n3 0:02\n", false},
		{1, "n3 0:01\n", true},
	} {
		if got := values.match(steps[c.step], c.printed); got != c.want {
			t.Errorf("%q matches step %d: %v, want %v", c.printed, c.step, got, c.want)
		}
	}
	if got := values.replaceIn(steps[1].command); got != "sinfo n3 n22" {
		t.Errorf("the second command is %q", got)
	}
	for _, bad := range []string{"    unum up\n", "```\n", "<!-- skip -->\n", "<!-- vary: 1 -->\n", "    ana@alpha$ cat <<'END'\n"} {
		if _, err := parsePage("page", bad); err == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
}
