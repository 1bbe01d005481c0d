// Testrun selects tests by tier, feature and package, compiles them, runs them in stages, and prints the events of go test -json.
// It runs in the root of the source tree; scripts/test and scripts/torture call it. See docs/internals/testing.md.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/testenv"
)

func main() {
	var sel selection
	flag.Func("tier", "quick, full or torture", func(name string) (err error) {
		sel.tier, err = testenv.ParseTier(name)
		return err
	})
	flag.StringVar(&sel.features, "feature", "", "only these features, separated by commas")
	flag.StringVar(&sel.packages, "package", "", "only these directories, separated by commas; DIR/... includes those below")
	flag.StringVar(&sel.stages, "stage", "", "only these stages, separated by commas")
	flag.StringVar(&sel.only, "only", "", "only the tests that match this regular expression")
	flag.IntVar(&sel.clusters, "clusters", 3, "how many cluster tests run at once")
	flag.StringVar(&sel.kernels, "kernel", "", "run the kernel tests instead, in guests of scripts/in-kernel with these kernels, separated by commas")
	summary := flag.String("summary", "", "a file for the results by kernel")
	list := flag.Bool("list", false, "print each package with its selected tests, and run nothing")
	flag.Parse()
	dropInherited()
	if err := run(sel, *list, *summary); err != nil {
		if !errors.Is(err, errFailed) {
			fmt.Fprintln(os.Stderr, "testrun:", err)
		}
		os.Exit(1)
	}
}

// dropInherited keeps the caller's ignored signals and open files from the tests.
func dropInherited() {
	// After nohup or a script's &, tests would wait forever for the programs that they
	// interrupt. A caught signal has its default action in children.
	for _, sig := range []os.Signal{syscall.SIGINT, syscall.SIGHUP} {
		if signal.Ignored(sig) {
			signal.Notify(make(chan os.Signal, 1), sig)
		}
	}
	// A stray file keeps a test's processes from migrating.
	open, _ := os.ReadDir("/proc/self/fd")
	for _, entry := range open {
		if fd, _ := strconv.Atoi(entry.Name()); fd > 2 {
			syscall.CloseOnExec(fd)
		}
	}
}

func run(sel selection, list bool, summary string) error {
	root, err := os.Getwd()
	if err != nil {
		return err
	}
	tests, err := scan(root)
	if err != nil {
		return err
	}
	stages, err := plan(tests, sel)
	if err != nil {
		return err
	}
	if !list {
		return (&runner{root: root, out: os.Stdout, summary: summary}).run(stages)
	}
	for _, s := range stages {
		for _, dir := range s.dirs() {
			line := []string{"./" + dir}
			for _, u := range s.suites {
				if u.dir == dir {
					line = append(line, u.names...)
				}
			}
			fmt.Println(strings.Join(line, " "))
		}
	}
	return nil
}
