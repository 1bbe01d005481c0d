package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// The test binary is testrun too.
func TestMain(m *testing.M) {
	if os.Args[0] == "testrun" {
		main()
		return
	}
	os.Exit(m.Run())
}

// prelude begins each package of a tree. Its tests log their names, and hang while the file "hang" exists.
const prelude = `package p
	import ("fmt"; "io"; "os"; "os/exec"; "testing"; "time")
	type stub struct{ Quick, VM int }
	func (stub) Declare(t *testing.T, _, _ int) { log(t.Name()) }
	var testenv stub
	func log(step string) {
		f, _ := os.OpenFile(os.Getenv("TREE")+"/log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
		f.WriteString(step + " ")
		f.Close()
	}
	func hang() {
		if _, err := os.Stat(os.Getenv("TREE")+"/hang"); err == nil {
			log(fmt.Sprint("hangs:", os.Getpid()))
			time.Sleep(time.Hour)
		}
	}
	func sh(t *testing.T, script string) {
		if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil { t.Fatalf("%v: %s", err, out) }
	}
	func gate(line string) { fmt.Print(line); io.Copy(io.Discard, os.Stdin) }
`

func testFunc(name, body string) string {
	return fmt.Sprintf("func Test%s(t *testing.T) { testenv.Declare(t, testenv.Quick, testenv.VM); %s }\n", name, body)
}

// tree is a Git repository with small tests, in which testrun runs as a process.
type tree struct {
	*testing.T
	root string
	env  []string
}

func newTree(t *testing.T, sources map[string]string) *tree {
	testenv.Program(t, "git")
	for dir := range sources {
		sources[dir] = prelude + sources[dir]
	}
	tr := &tree{T: t, root: module(t, sources)}
	tr.sh(`printf 'bin\nlog\nhang\n' > .gitignore; git init -q; git add .; ` + commit)
	return tr
}

const commit = "git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -qam a --allow-empty"

func (tr *tree) sh(script string) string {
	tr.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = tr.root
	out, err := cmd.CombinedOutput()
	if err != nil {
		tr.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func (tr *tree) read(pattern string) (text string) {
	files, _ := filepath.Glob(filepath.Join(tr.root, pattern))
	for _, file := range files {
		b, _ := os.ReadFile(file)
		text += string(b)
	}
	return text
}

func (tr *tree) start(args string) (*exec.Cmd, *strings.Builder) {
	tr.sh("rm -f log")
	var out strings.Builder
	cmd := exec.CommandContext(tr.Context(), "/proc/self/exe", strings.Fields(args)...)
	cmd.Args[0], cmd.Dir, cmd.Stdout, cmd.Stderr = "testrun", tr.root, &out, &out
	cmd.Env = slices.Concat(cmd.Environ(), []string{"TREE=" + tr.root, "UNUM_TEST_REQUIRE="}, tr.env)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		tr.Fatal(err)
	}
	return cmd, &out
}

// run checks the exit code of a run, the steps that it logs in any order, and parts of its output.
func (tr *tree) run(args string, code int, steps string, parts ...string) {
	tr.Helper()
	cmd, out := tr.start(args)
	cmd.Wait()
	got := strings.Join(slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(tr.read("log"), "Test", ""))), " ")
	if cmd.ProcessState.ExitCode() != code || got != steps {
		tr.Fatalf("testrun %s: %v after the steps %q; want %d after %q\n%s", args, cmd.ProcessState, got, code, steps, out)
	}
	for _, part := range parts {
		if !strings.Contains(out.String(), part) {
			tr.Fatalf("testrun %s: no %s in\n%s", args, part, out)
		}
	}
}

// interrupt signals the process group of a run, as a terminal does, when a test hangs and the record holds a text.
func (tr *tree) interrupt(args string, sig syscall.Signal, recorded string) {
	tr.Helper()
	tr.sh("touch hang")
	cmd, out := tr.start(args)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	var pid int
	testenv.AwaitWithin(tr, 5*time.Minute, "a test hangs, and the record has "+recorded, func() bool {
		if len(ended) > 0 {
			tr.Fatalf("the run has ended:\n%s", out)
		}
		_, after, _ := strings.Cut(tr.read("log"), "hangs:")
		fmt.Sscan(after, &pid)
		return pid != 0 && strings.Contains(tr.read(recordsDir+"/*"), recorded)
	})
	if err := syscall.Kill(-cmd.Process.Pid, sig); err != nil || <-ended == nil {
		tr.Fatalf("%v did not make the run fail: %v", sig, err)
	}
	testenv.Await(tr, "the test has ended with its run", func() bool {
		command, _ := os.ReadFile(fmt.Sprint("/proc/", pid, "/cmdline"))
		return len(command) == 0
	})
	tr.sh("rm hang")
}

func verdict(action, pkg string) string { return fmt.Sprintf(`"Action":%q,"Package":%q`, action, pkg) }

func TestInterruptedRunResumes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	tr := newTree(t, map[string]string{"p": testFunc("A", "") + testFunc("B", "") + testFunc("C", "hang()") + testFunc("D", "")})
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL} {
		tr.sh("rm -rf " + recordsDir)
		tr.interrupt("-tier full", sig, `"TestB"`)
		tr.run("-tier full", 0, "C D", verdict(passed, "p")+`,"Test":"TestA"`, "has passed: 4 of 4 tests", "Runs: 2,")
	}
	tr.run("-tier full", 0, "", "has passed: 4 of 4 tests")

	// A power loss tears the line of TestD, which is the last but one. Its next line must be readable.
	tr.sh("cd " + recordsDir + "; sed -i '$d' *; truncate -s -9 *")
	tr.run("-tier full", 0, "D")
	tr.run("-tier full", 0, "", "has passed: 4 of 4 tests")
}

func TestFailureIsNeverRetried(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	const first = `_, err := os.Stat(os.Getenv("TREE") + "/bin/mended"); if err != nil `
	tr := newTree(t, map[string]string{
		"a/p":    testFunc("Fails", first+`{ t.Error("wrong answer") }`) + testFunc("Passes", ""),
		"b/p":    testFunc("Exits", first+`{ os.Exit(0) }`) + testFunc("NotReached", ""),
		"leaks":  testFunc("Leaks", "") + `func TestMain(m *testing.M) { m.Run(); ` + first + `{ println("a leak"); os.Exit(1) } }`,
		"test/p": testFunc("Panics", "t.Parallel(); "+first+`{ go panic("out of range"); select {} }`) + testFunc("Works", "t.Parallel()"),
		"good":   testFunc("Good", ""),
	})
	reported := []string{"wrong answer", "os.Exit(0)", "a leak", "out of range", verdict(passed, "good") + `,"Test":"TestGood"`, "has FAILED: 8 of 8 tests"}
	for _, dir := range []string{"a/p", "b/p", "leaks", "test/p"} {
		reported = append(reported, verdict(failed, dir))
	}
	tr.run("-tier full", 1, "Exits Fails Good Leaks Panics Passes Works", reported...)
	tr.sh("touch bin/mended")
	tr.run("-tier full", 1, "", reported...)
	tr.run("-tier full -package leaks", 1, "")
	tr.run("-tier full -package good", 0, "", "has FAILED")

	// Neither a selection by name nor the quick tier reads or changes the record.
	tr.run("-tier full -only Fails", 0, "Fails")
	for range 2 {
		tr.run("-tier quick", 0, "Exits Fails Good Leaks NotReached Panics Passes Works")
	}
	tr.run("-tier full", 1, "", reported...)
}

func TestInterruptionKeepsAnEarlierError(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	tr := newTree(t, map[string]string{"p": testFunc("A", `t.Error("wrong\nanswer"); hang()`) + testFunc("B", "")})
	tr.interrupt("-tier full", syscall.SIGKILL, "answer")
	tr.run("-tier full", 1, "B", "wrong", "answer", verdict(failed, "p")+`,"Test":"TestA"`)
}

func TestPartsAddUp(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	tr := newTree(t, map[string]string{
		"a":      testFunc("A", "") + `func TestOther(t *testing.T) { log("Other") }`,
		"b":      testFunc("Skips", "t.Skip()") + testFunc("SkipsPart", `t.Run("", func(t *testing.T) { t.Skip() })`),
		"test/c": testFunc("C", fmt.Sprintf("gate(%q); log(\"turn\")", testenv.GateLine)) + testFunc("Alone", ""),
	})
	tr.run("-tier full -stage clusters", 0, "Alone C turn", "is incomplete: 2 of 6 tests")
	if got := tr.read("log"); got != "TestC TestAlone turn " {
		t.Errorf("the test at the gate has not waited for the one that runs alone: %s", got)
	}
	tr.run("-tier full -package a -feature vm", 0, "A", "is incomplete: 3 of 6 tests")
	tr.run("-tier full", 0, "Other Skips SkipsPart", "has passed: 6 of 6 tests", "Runs: 3,")
	tr.run("-tier full", 0, "", verdict(skipped, "b")+`,"Test":"TestSkipsPart/`)

	// A test that was free to skip runs again when it is not.
	tr.env = []string{"UNUM_TEST_REQUIRE=1"}
	tr.run("-tier full", 0, "Skips SkipsPart")
	tr.run("-tier full", 0, "")

	// Only whole suites give costs. Those of suites that are gone are dropped, and the others are kept.
	tr.sh(`mkdir -p scripts/testrun; printf '# top\nfull a 7 5\nfull b 7 5\nfull gone 7 5\n' > ` + costsFile)
	tr.run("-update-costs", 0, "")
	table, comments, err := parseCosts(tr.read(costsFile))
	if _, gone := table[costKey{"full", "gone"}]; err != nil || gone || comments != "# top\n" || table[costKey{"full", "a"}] != (cost{7, 5}) ||
		table[costKey{"full", "b"}] == (cost{7, 5}) || table[costKey{"full", "test/c.TestC"}].wall == 0 {
		t.Errorf("%v\n%s", err, tr.read(costsFile))
	}
}

func TestTreeState(t *testing.T) {
	tr := newTree(t, map[string]string{"p": ""})
	var states []string
	for _, c := range []struct {
		script, variable, value string
		same                    bool // as the state before
	}{
		{script: "true"},
		{script: "touch -d yesterday go.mod; touch log", variable: "UNUM_TEST_REQUIRE", value: "yes", same: true},
		{script: "echo >> go.mod"},
		{script: "echo >> go.mod"},
		{script: "git add go.mod", same: true},
		{script: commit},
		{script: "touch p/new"},
		{script: "echo > p/new"},
		{variable: "UNUM_SEED", value: "12345"},
	} {
		if tr.sh(c.script); c.variable != "" {
			t.Setenv(c.variable, c.value)
		}
		state, err := treeState(tr.root)
		if err != nil || slices.Contains(states, state) != c.same {
			t.Errorf("%+v: %s (%v) after %v", c, state, err, states)
		}
		states = append(states, state)
	}
}

func TestCommittedCosts(t *testing.T) {
	if _, _, err := parseCosts(committedCosts); err != nil {
		t.Error(err)
	}
}

// The test's lab keeps a processor busy for four seconds. No process of the test waits for the one that does it.
func TestLabsAreMeasuredAndRemoved(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	testenv.Root(t, "it makes labs")
	const up = `lab := fmt.Sprint(" --name ", os.Getenv("` + testenv.LabVariable + `"), "-a-", os.Getpid())
		sh(t, "../../bin/unum lab up --nodes 1 --disk-size 1G"+lab);`
	tr := newTree(t, map[string]string{
		"test/a": testFunc("Busy", up+`hang()
			sh(t, "../../bin/unum lab exec"+lab+" n1 -- sh -c 'ulimit -t 4; while :; do :; done' || true")
			sh(t, "../../bin/unum lab down"+lab)`),
		"test/b": testFunc("Crashes", up+`panic(1)`) + testFunc("Next", `sh(t, "! ls /run/unum-lab | grep $`+testenv.LabVariable+`")`),
	})
	unum, err := filepath.Abs("../../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	tr.sh("mkdir bin; test -x " + unum + "; ln -s " + unum + " bin")
	r := &runner{root: tr.root}
	t.Cleanup(func() { r.removeLeftovers() })
	exists := func() bool {
		labs, _ := filepath.Glob("/var/lib/unum-lab/" + r.prefix() + "-*")
		return len(labs) > 0
	}
	if tr.interrupt("-tier full -package test/a", syscall.SIGINT, ""); exists() {
		t.Error("an interrupted run has left its lab")
	}
	if tr.interrupt("-tier full -package test/a", syscall.SIGKILL, ""); !exists() {
		t.Fatal("a killed run has left no lab")
	}
	tr.run("-tier full -package test/b", 1, "Crashes Next", verdict(passed, "test/b")+`,"Test":"TestNext"`)

	counter := countCPU()
	defer counter.close()
	if _, ok := counter.read(); !ok {
		testenv.Missing(t, "needs perf_event_open")
	}
	tr.run("-tier full -package test/a", 0, "Busy")
	entries := parseEntries([]byte(tr.read(recordsDir + "/*")))
	if e := entries[len(entries)-1]; e.CPU < 3.9 || e.CPU > e.Wall*float64(runtime.NumCPU()) || e.CostOf != "full" {
		t.Errorf("the last entry is %+v", e)
	}
}
